# Errors of the shared types.

## iSCSI names

iscsi-name-too-long = an iSCSI name must not exceed { $max } bytes
iscsi-name-invalid-character = an iSCSI name may contain only letters, digits, '-', '.' and ':'
iscsi-name-invalid-format = an iSCSI name must have the form iqn.YYYY-MM.REVERSED.DOMAIN:NAME, eui.16HEX or naa.16HEX
