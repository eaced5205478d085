# The pages of `gemel setup`.

## Settings

setup-title = Installation
setup-heading = Installer cette machine
setup-no-changes-yet = Aucune modification n’est effectuée avant la vérification et la confirmation des paramètres.
setup-create-cluster = Créer un cluster (premier des deux nœuds)
setup-join-cluster = Rejoindre un cluster avec un jeton (second nœud ou témoin)
setup-single-node = Nœud unique (sans miroir)
setup-cluster-name-field = Nom du cluster (non modifiable par la suite)
setup-node-name = Nom du nœud
setup-node-addresses-field = Adresse IP du nœud (deux adresses pour deux liaisons)
setup-node-room = Salle du nœud (facultatif, ex. Bâtiment A, 1er étage)
setup-peer-name = Nom du second nœud
setup-peer-addresses = Adresse IP du second nœud (une ou deux)
setup-peer-room = Salle du second nœud (facultatif)
setup-witness-name = Nom du témoin (une petite machine dans un troisième lieu)
setup-witness-address = Adresse IP du témoin
setup-witness-room = Salle du témoin (facultatif)
setup-join-token-field = Jeton d’adhésion (affiché sur le premier nœud)
setup-witness-needs-no-disks = Un témoin n’a pas besoin de disques : n’en sélectionner aucun.
setup-single-node-note = Un nœud seul peut devenir une paire plus tard.
setup-pool-disks = Disques du pool (trois ou plus, de préférence de même taille)
setup-other-disks = Disques supplémentaires (chemins)
setup-remote-console = Autoriser l’accès à la console depuis d’autres machines
setup-continue = Continuer

## Invalid settings

setup-invalid-field = { $field } : { $error }
setup-cluster-name = Nom du cluster
setup-join-token = Jeton d’adhésion
setup-room = Salle
setup-disks = Disques
setup-no-disks = Disques : sélectionner les disques du pool
setup-name-mismatch = Le nom ne correspond pas. Aucune modification n’a été effectuée.

## Review

setup-review = Vérifier les paramètres
setup-this-machine = Cette machine
setup-role-single = nœud unique d’un nouveau cluster
setup-role-first = premier nœud d’un nouveau cluster
setup-role-second = second nœud
setup-role-witness = témoin
setup-role-node = nœud
setup-cluster = Cluster
setup-peer = Second nœud
setup-witness = Témoin
setup-node-addresses = Adresses du nœud
setup-rooms = Salles
setup-disks-to-format = Disques à formater
setup-single-disk-warning = Un disque unique n’offre aucune redondance. S’il tombe en panne, toutes les données de ce nœud sont perdues.
setup-used-disks-note = Les disques qui contiennent des données ne sont pas formatés sans une seconde confirmation.
setup-type-name = Pour commencer, saisir le nom de cette machine :
setup-start = Lancer l’installation
setup-start-over = Recommencer

## Progress

setup-step-configure = Créer les clés et la configuration
setup-step-format = Formater les disques
setup-step-start = Démarrer le service
setup-step-members = Attendre l’adhésion de tous les membres
setup-step-administrator = Créer un administrateur
setup-other-machines = Installer les autres machines
setup-other-machines-help = Sur chaque machine, installer le paquet, exécuter gemel setup en tant que root et saisir son jeton d’adhésion. Un jeton est à usage unique et expire après un jour. Le garder secret.
setup-members = Membres du cluster
setup-member-joined = a rejoint le cluster
setup-member-not-voting = connecté, pas encore votant
setup-member-absent = pas encore connecté
setup-first-user = Premier utilisateur de la console
setup-administrator-name = Nom de l’administrateur
setup-complete = L’installation de cette machine est terminée.
setup-open-console = Définir un mot de passe et ouvrir la console
setup-closed = L’assistant d’installation est maintenant fermé.

## Failures

setup-nothing-set-up = Rien n’a été installé.
setup-retry = Réessayer cette étape
setup-erase-warning = Formater les disques même s’ils contiennent des données. Toutes leurs données seront définitivement perdues.
setup-type-to-confirm = Pour confirmer, saisir :
setup-erase = Effacer les disques
setup-fast-disks = Disques flash pour un niveau rapide, devant des disques durs (facultatif)
setup-spare-disks = Disques de secours, qui remplacent automatiquement un disque en panne (facultatif)
setup-parity = Parité
setup-parity-recommended = Selon la recommandation : double à partir de huit disques ou de 8 To par disque
setup-parity-single = Simple (RAID 5) : un disque peut tomber en panne
setup-parity-double = Double (RAID 6) : deux disques quelconques peuvent tomber en panne
setup-encrypt = Chiffrer les disques. Cela ne peut pas être ajouté ensuite sans les remplacer.
setup-compress = Compresser les nouveaux volumes. Cela réduit souvent de moitié l’espace des disques système et des bases de données, mais pas celui des images.
setup-encryption = Chiffrement
setup-key-warning = Copiez ce fichier de clé en lieu sûr après l’installation. Sans lui, les disques de ce nœud sont illisibles.
setup-iscsi-network = Réseau iSCSI
setup-portals-field = Adresses de ce nœud sur le réseau iSCSI (par défaut : toutes ses adresses)
