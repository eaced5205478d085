# Erreurs des types communs.

## Noms iSCSI

iscsi-name-too-long = un nom iSCSI ne doit pas dépasser { $max } octets
iscsi-name-invalid-character = un nom iSCSI ne peut contenir que des lettres, des chiffres, « - », « . » et « : »
iscsi-name-invalid-format = un nom iSCSI doit avoir la forme iqn.AAAA-MM.DOMAINE.INVERSÉ:NOM, eui.16HEX ou naa.16HEX
