# The web console.

## Layout

console-skip-to-content = Aller au contenu
console-navigation = Menu principal
console-status = État
console-volumes = Volumes
console-hosts = Hôtes
console-disks = Disques
console-nodes = Nœuds
console-events = Événements
console-alerts = Alertes
console-users = Utilisateurs
console-sign-out = Se déconnecter
console-no-response-since = Ce nœud ne répond plus depuis
console-more-alerts = Autres alertes : { $count }
console-load = Charge
console-theme = Clair / sombre

## Common labels

console-name = Nom
console-state = État
console-size = Taille
console-used = Utilisé
console-path = Chemin
console-reason = Motif
console-node = Nœud
console-witness = Témoin
console-volume = Volume
console-target = Cible
console-type = Type
console-role = Rôle
console-password = Mot de passe
console-created = Création
console-yes = oui
console-no = non
console-none = Aucun
console-create = Créer
console-add = Ajouter
console-save = Enregistrer
console-remove = Retirer
console-remove-title = Retirer…
console-delete = Supprimer
console-delete-title = Supprimer…
console-cancel = Annuler

## Form results

console-done = Opération effectuée.
console-shown-once = Affiché une seule fois :
console-type-to-confirm = Pour confirmer, saisir :
console-confirmation-required = Aucune modification : saisir { $name } pour confirmer.
console-form-expired = Ce formulaire appartient à une autre session. Revenir en arrière et recharger la page.
console-done-create-volume = Le volume { $name } ({ $size }) a été créé.
console-done-set-volume = Les réglages du volume { $name } ont été enregistrés.
console-done-resize = Le volume { $name } fait maintenant { $size }. Relancer la détection du disque sur ses hôtes.
console-done-rename = Le volume { $name } a été renommé en { $new_name }.
console-done-move = Le volume { $name } est maintenant servi par le nœud { $node }.
console-done-delete = Le volume { $name } a été supprimé. Il peut être restauré depuis la liste Supprimés.
console-done-purge = Le volume { $name } a été supprimé définitivement.
console-done-undelete = Le volume { $name } a été restauré.
console-done-clone = Le clone { $name } de { $volume } a été créé.
console-done-detach-cancel = Le volume { $name } reste un clone.
console-done-detach = Le volume { $name } est en train de devenir indépendant.
console-done-snapshot = L’instantané { $volume }@{ $name } a été créé.
console-done-delete-snapshot = L’instantané { $volume }@{ $name } a été supprimé.
console-done-roll-back = Le volume { $volume } a été restauré. Son état précédent est conservé dans un instantané.
console-done-remove-schedule = La planification des instantanés du volume { $volume } a été retirée.
console-done-schedule = La planification des instantanés du volume { $volume } a été enregistrée.
console-done-retention = La fenêtre de rétention du volume { $volume } a été enregistrée.
console-done-allow-reading = { $initiator } peut maintenant lire { $volume }.
console-done-allow = { $initiator } peut maintenant utiliser le volume { $volume }.
console-done-deny = L’accès de { $initiator } au volume { $volume } a été révoqué.
console-done-group = Le groupe d’hôtes { $name } a été enregistré.
console-done-remove-group = Le groupe d’hôtes { $name } a été retiré.
console-done-chap = Les identifiants CHAP de { $initiator } ont été enregistrés.
console-done-clear-chap = Les identifiants CHAP de { $initiator } ont été retirés.
console-done-alert-again = L’alerte de chemin unique est réactivée pour { $initiator }.
console-done-acknowledge = L’alerte de chemin unique est désactivée pour { $initiator }.
console-done-clear-reservations = Les réservations du volume { $volume } ont été effacées.
console-done-fail-disk = Le disque { $disk } a été mis hors service.
console-done-replace-disk = La reconstruction sur { $path } a commencé.
console-done-add-spare = { $path } a été ajouté comme disque de réserve.
console-done-remove-spare = Le disque de réserve { $path } a été retiré.
console-done-expand = Le pool du nœud { $node } a été agrandi.
console-done-stop-scrub = La vérification a été arrêtée sur le nœud { $node }.
console-done-start-scrub = Une vérification a été lancée sur le nœud { $node }.
console-done-priority = La priorité de reconstruction du nœud { $node } a été enregistrée.
console-done-enter-maintenance = Le nœud { $node } est en maintenance.
console-done-exit-maintenance = Le nœud { $node } n’est plus en maintenance.
console-done-stop = Le nœud { $node } s’arrête.
console-done-shut-down = Les deux nœuds s’arrêtent.
console-done-room = La salle de { $name } a été enregistrée.
console-done-recipient = Le destinataire d’alertes { $name } a été enregistré.
console-done-remove-recipient = Le destinataire d’alertes { $name } a été retiré.
console-done-add-user = L’utilisateur { $name } a été ajouté.
console-done-role = Le rôle de { $name } a été enregistré.
console-done-remove-user = L’utilisateur { $name } a été retiré.
console-done-remove-token = Le jeton d’API { $name } a été retiré.
console-bulk-result = Effectué pour { $done } sur { $total }.

## Status page

console-question-safe = Mes données sont-elles en sécurité ?
console-answer-redundant = Oui, la redondance est complète.
console-answer-one-node = Oui, mais certaines données sont sur un seul nœud.
console-answer-pool-degraded = Oui, mais un pool a perdu un disque.
console-answer-data-offline = Elles sont conservées, mais certaines sont hors ligne.
console-question-served = Sont-elles servies ?
console-answer-all-served = Oui, tous les volumes sont en ligne.
console-answer-no-volumes = Aucun volume pour l’instant.
console-answer-not-served = Non. Hors ligne :
console-question-action = Dois-je faire quelque chose ?
console-answer-no-action = Non.
console-answer-recovering = Non : le rétablissement est automatique.
console-answer-action-needed = Oui : voir ci-dessous.
console-state-unknown = état inconnu
console-active-alerts = Alertes actives
console-cause = Cause
console-what-is-safe = Ce qui est préservé
console-action = Action
console-next-failure = Impact de la prochaine panne
console-activity-of-node = Activité du nœud
console-last-hour = dernière heure
console-last-month = 30 derniers jours
console-iops = IOPS
console-throughput = Débit (Mio/s)
console-latency-p99 = Latence p99 (ms)
console-latency-p50 = Latence p50 (ms)
console-pool-usage = Occupation du pool (%)
console-reads = lectures
console-writes = écritures
console-no-samples = Pas encore de données
console-pools = Pools
console-mirrored = En miroir
console-progress = Progression
console-full-date = Saturation prévue
console-capacity = Capacité
console-7-days = 7 jours
console-30-days = 30 jours
console-performance = Performances

## Volumes

console-create-volume-title = Créer un volume…
console-size-field = Taille (ex. 512M, 10G, 2T)
console-sector-size = Taille de secteur (octets)
console-initial-primary = Nœud primaire initial
console-least-loaded-node = Automatique (le moins chargé)
console-local-volume = Volume local (sans miroir, sur ce nœud uniquement)
console-primary-node = Nœud primaire
console-last-change = Motif du dernier changement
console-offline-reason = Motif de l’indisponibilité
console-snapshot-space = Utilisé par les instantanés
console-clone-origin = Clone de
console-home-node = Nœud d’attache
console-sessions = Sessions
console-portals = Portails
console-nvme-portals = Portails NVMe/TCP
console-manage-volume = Gérer le volume
console-move-title = Déplacer…
console-move = Déplacer
console-destination-node = Nœud de destination
console-home-node-title = Définir le nœud d’attache…
console-fail-back-to = Retour automatique vers
console-no-failback = Aucun (pas de retour automatique)
console-limits-title = Limites et quota…
console-iops-limit = Limite d’IOPS (0 : illimité)
console-bandwidth-limit = Limite de débit (octets/s, ex. 100M ; 0 : illimité)
console-quota = Quota, instantanés compris (0 : illimité)
console-reservation = Espace réservé (0 : aucun)
console-tier-policy = Politique de placement
console-compression = Compression
console-compression-title = Définir la compression…
console-compression-help = Les données sont compressées une à deux heures après leur écriture. Réécrire des données compressées prend de l’espace dans le pool.
console-compress-new-volumes = Compresser les nouveaux volumes
console-compress-now = Compresser maintenant
console-done-compress = Compression lancée sur le nœud { $node }.
console-tier-policy-title = Définir la politique de placement…
console-tier-auto = Automatique (selon l’usage)
console-tier-fast = Garder sur le niveau rapide
console-tier-capacity = Exclure du niveau rapide
console-tier-no-effect = La politique de placement reste sans effet sur un nœud tant que son pool n’a pas de niveau rapide.
console-expand-title = Agrandir…
console-expand = Agrandir
console-new-size = Nouvelle taille
console-shrink-title = Réduire…
console-shrink = Réduire
console-shrink-warning = Toutes les données au-delà de la nouvelle taille seront définitivement supprimées sur les deux nœuds.
console-delete-volume-warning = Les hôtes perdront le volume immédiatement. Il peut être restauré pendant un jour, sauf si son espace ou son nom est nécessaire avant.
console-force-delete = Forcer même si des hôtes sont connectés
console-deleted = Supprimés
console-deleted-at = Supprimé le
console-kept-until = Conservé jusqu’au
console-deleted-help = Un volume supprimé est conservé un jour avec ses instantanés, sauf si son espace est nécessaire avant. Il est renommé si un autre volume prend son nom.
console-undelete = Restaurer
console-purge-title = Supprimer définitivement…
console-purge = Supprimer définitivement
console-purge-warning = Les données du volume et tous ses instantanés seront supprimés définitivement sur les deux nœuds.
console-delete-volumes-warning = Les hôtes perdront ces volumes immédiatement. Ils peuvent être restaurés pendant un jour, sauf si leur espace ou leur nom est nécessaire avant.
console-search-volumes = Nom, description, étiquette ou WWID
console-description = Description
console-labels = Étiquettes
console-labels-field = Étiquettes (p. ex. service=radiologie, sauvegarde=jour)
console-add-labels-field = Étiquettes à définir (clé=valeur ; clé= en retire une)
console-label-title = Étiqueter…
console-snapshot-title = Instantané…
console-select-all = Tout sélectionner sur cette page
console-selected-volumes = Volumes sélectionnés ({ $count }) : { $names }
console-read-only = Lecture seule
console-overview = Vue d’ensemble
console-connected-hosts = Hôtes connectés
console-allowed-hosts = Hôtes autorisés
console-host-commands = Commandes pour l’hôte
console-new-size-or-growth = Nouvelle taille, ou +10G pour ajouter
console-not-mirrored = sans miroir
console-snapshot-export = instantané, lecture seule
console-detach-progress = Détachement en cours
console-rollback-progress = Restauration
console-access = Accès
console-describe-title = Description et étiquettes…
console-rename-title = Renommer…
console-rename = Renommer
console-rename-help = Le nom de la cible et le WWID ne changent pas : les hôtes ne sont pas affectés.
console-new-name = Nouveau nom
console-verification = Vérification
console-verify = Vérifier
console-cancel-verify = Arrêter la vérification
console-last-verification = Dernière vérification
console-verified-data = Données vérifiées
console-skipped-unreadable = Ignorées car illisibles
console-no-answer-from = Pas de réponse du nœud
console-done-verify = La vérification du volume { $name } est en cours.
console-detach-title = Rendre indépendant…
console-detach = Rendre indépendant
console-cancel-detach = Arrêter le détachement
console-detach-help = Les blocs que ce clone partage avec son origine sont copiés en arrière-plan, ce qui prend de l’espace. Les hôtes ne sont pas interrompus. L’origine peut ensuite être supprimée.

## Snapshots, clones and the retention window

console-snapshots = Instantanés
console-protected-until = Protégé jusqu’au
console-clones = Clones
console-only-on-node = uniquement sur le nœud { $node }
console-create-snapshot-title = Créer un instantané…
console-snapshot-name = Nom (par défaut : l’heure actuelle)
console-protect-until = Protéger contre la suppression jusqu’au
console-crash-consistent = Sans figer les hôtes (ignorer les commandes avant et après l’instantané)
console-delete-snapshot-warning = L’instantané sera définitivement supprimé. Les données actuelles du volume ne sont pas modifiées.
console-clone-title = Cloner…
console-clone = Cloner
console-clone-name = Nom du nouveau volume
console-roll-back-title = Restaurer…
console-roll-back = Restaurer
console-roll-back-warning = Le volume reviendra immédiatement à cet état, sur les deux nœuds. Son état actuel est conservé dans l’instantané before-rollback-…, ce qui permet d’annuler la restauration.
console-force-roll-back = Forcer même si des hôtes sont connectés (risque de corrompre leurs systèmes de fichiers)
console-schedule-title = Ajouter ou modifier une planification…
console-schedule-interval = Intervalle des instantanés
console-schedule-keep = Instantanés à conserver
console-schedule-protection = Durée de protection
console-schedule-interval-field = Intervalle (ex. 15m, 1h, 1day ; remplace la planification de même intervalle)
console-schedule-protection-field = Protéger contre la suppression pendant (ex. 7days, 90days au maximum ; facultatif)
console-schedule-warning = Si cette planification a déjà plus d’instantanés, les plus anciens seront définitivement supprimés. Pour confirmer, saisir :
console-point-in-time-recovery = Restauration à un instant donné
console-oldest-recovery-point = Un point de récupération par seconde, depuis le
console-no-recovery-points = Aucun point de récupération. Seuls les instantanés peuvent être restaurés.
console-point-in-time = Instant
console-clone-time-title = Cloner à partir d’un instant donné…
console-roll-back-time-title = Restaurer à un instant donné…
console-retention-title = Définir la fenêtre de rétention…
console-retention-field = Fenêtre de rétention (ex. 8h, 1day ; 0 : désactivée)
console-retention-warning = Raccourcir la fenêtre supprime définitivement les points de récupération plus anciens. Pour confirmer, saisir :
console-export-title = Exporter…
console-export-help = L’hôte, par exemple un serveur de sauvegarde, voit l’instantané comme un disque en lecture seule, avec sa propre cible.
console-schedules = Planification des instantanés

## Hosts

console-host-access = Accès des hôtes
console-initiator = Initiateur
console-initiators = Initiateurs
console-all-initiators = Tous les initiateurs
console-chap-mutual = CHAP mutuel
console-allow-host-title = Autoriser un hôte…
console-allow = Autoriser
console-initiator-or-group = host:NOM, group:NOM, un nom d’initiateur (IQN), ou * pour tous
console-revoke-access-title = Révoquer l’accès…
console-revoke = Révoquer
console-revoke-access-warning = L’hôte perdra immédiatement l’accès au volume, même s’il est connecté.
console-rejected-logins = Si un hôte ne voit pas son volume, consulter les connexions refusées :
console-on-node = sur le nœud { $node }
console-host-groups = Groupes d’hôtes
console-group = Groupe
console-group-help = Pour autoriser un groupe à accéder à un volume, ajouter group:NOM sur la page du volume.
console-edit-group-title = Créer un groupe ou ajouter des hôtes…
console-group-name = Nom du groupe
console-initiators-to-add = Initiateurs à ajouter (séparés par des virgules)
console-remove-hosts-title = Retirer des hôtes…
console-initiators-to-remove = Initiateurs à retirer (séparés par des virgules)
console-remove-hosts-warning = Ces hôtes perdront immédiatement l’accès aux volumes du groupe, même s’ils sont connectés.
console-set-chap-title = Définir les identifiants CHAP…
console-chap-user = Nom d’utilisateur CHAP
console-chap-secret = Secret CHAP (12 caractères minimum)
console-mutual-chap-user = Nom d’utilisateur de la cible (CHAP mutuel)
console-mutual-chap-secret = Secret de la cible (CHAP mutuel)
console-remove-chap-title = Retirer les identifiants CHAP…
console-and-more = et { $count } de plus
console-search-hosts = Initiateur, adresse ou volume
console-read-write = Lecture et écriture
console-connected = Connectés
console-groups-and-chap = Hôtes, groupes et CHAP
console-reservations = Réservations
console-alert-again = Réactiver l’alerte
console-acknowledged-hosts = Hôtes sans alerte de chemin unique
console-paths = Chemins par nœud
console-connected-since = Connecté depuis
console-one-node = S’arrête si ce nœud s’arrête
console-one-node-acknowledged = S’arrête si ce nœud s’arrête (acquitté)
console-acknowledge-title = Acquitter…
console-acknowledge = Acquitter
console-acknowledge-help = L’alerte sur le chemin unique de cet hôte sera désactivée. La maintenance et l’arrêt continueront de le signaler.
console-chap = CHAP
console-no-chap = sans CHAP
console-holders = Détenue par
console-registrations = Enregistrements
console-clear-reservations-title = Effacer…
console-clear = Effacer
console-clear-reservations-warning = Toutes les réservations et tous les enregistrements du volume seront retirés. Les hôtes isolés par leur cluster pourront de nouveau y écrire, ce qui peut corrompre ses données.
console-reservations-help = Les clusters d’hôtes utilisent les réservations SCSI pour décider quel hôte peut écrire sur un disque.

## Disks

console-pool-of-node = Pool du nœud { $node }
console-full-on = saturation prévue le
console-slot = Emplacement
console-errors = Erreurs
console-health = Santé
console-health-good = bonne
console-health-failing = défaillante
console-health-file = fichier
console-health-unknown = inconnue
console-encrypted = chiffré
console-rebuild-progress = { $done } / { $total }, encore { $remaining }
console-unused-disks = Disques apparemment inutilisés
console-expand-pool-title = Agrandir le pool…
console-expand-pool = Agrandir le pool
console-expansion-disks = Chemins des nouveaux disques, séparés par des espaces (vide : utiliser le nouvel espace des disques agrandis)
console-tier = Niveau
console-capacity-tier = niveau capacitif
console-fast-tier = niveau rapide
console-expansion-force = Effacer les disques qui ne sont pas vierges
console-expansion-double-parity = Passer à la double parité, qui prend l’un des nouveaux disques
console-show-plan = Afficher le plan
console-expansion-plan = Plan pour le pool du nœud { $node }
console-erase-disks-warning = Toutes les données des nouveaux disques seront définitivement effacées.
console-back-to-disks = Retour aux disques, sans modification
console-replace = Remplacer
console-new-disk = Chemin du nouveau disque (/dev/disk/by-id/…)
console-new-disk-confirmation = le chemin du nouveau disque
console-add-spare-title = Ajouter un disque de secours…
console-add-spare = Ajouter le disque de secours
console-spare-path = Chemin d’un disque vierge
console-remove-spare = Retirer le disque de secours
console-fail-disk-title = Mettre hors service…
console-fail-disk = Mettre hors service
console-fail-disk-warning = Le pool fonctionnera avec une redondance réduite jusqu’au remplacement de ce disque.
console-scrub = Vérification
console-scrub-never = jamais terminée
console-scrub-errors = erreurs détectées : { $found }, réparées : { $repaired }, irréparables : { $unrecoverable }
console-start-scrub = Lancer la vérification
console-stop-scrub = Arrêter la vérification
console-rebuild-priority-title = Définir la priorité de reconstruction…
console-priority = Priorité
console-priority-low = Basse (privilégier les E/S des hôtes)
console-priority-normal = Normale
console-priority-high = Haute (privilégier la reconstruction)
console-pool-unknown = Le nœud ne répond pas : l’état de son pool est inconnu.
console-replace-title = Remplacer…
console-erase-new-disk = Effacer le nouveau disque s’il n’est pas vierge
console-erase-confirmation = L’effacement est définitif. Pour effacer, saisir :

## Nodes

console-reachable = Joignable
console-voting = Votant
console-version = Version
console-enter-maintenance = Passer en mode maintenance
console-exit-maintenance = Quitter le mode maintenance
console-maintenance-help = La maintenance déplace les volumes vers l’autre nœud. Les hôtes qui ont un chemin vers ce nœud continuent de fonctionner.
console-room = Salle
console-set-room-title = Définir la salle…
console-room-field = Salle (ex. Bâtiment B, sous-sol)
console-if-node-stops = Si ce nœud s’arrête : { $consequence }.
console-stop-service-title = Arrêter le service…
console-stop = Arrêter
console-stop-service-warning = Le nœud déplacera ses volumes vers l’autre nœud, puis s’arrêtera. Il ne pourra être redémarré que depuis la machine elle-même.
console-force-stop = Forcer même si des volumes passent hors ligne
console-shut-down-cluster-title = Arrêter les deux nœuds…
console-shut-down = Arrêter
console-shut-down-cluster-warning = Tous les hôtes perdront l’accès à tous les volumes jusqu’au redémarrage d’un nœud. Arrêter ou déconnecter d’abord les hôtes. Cette console sera également arrêtée.
console-force-shut-down = Forcer même si les nœuds ne sont pas synchronisés
console-leader = leader
console-uptime = En marche depuis
console-primary-of = Volumes servis
console-io-engine = Moteur d’E/S
console-maintenance-title = Passer en maintenance…

## Events

console-time = Heure
console-message = Message
console-keywords = Mots-clés
console-minimum-severity = Gravité minimale
console-search = Rechercher
console-older-events = Événements plus anciens
console-node-timed-out = le nœud { $node } ne répond pas

## Alert recipients

console-alert-recipients = Destinataires d’alertes
console-destination = Destination
console-last-delivery = Dernier envoi
console-never-sent = Jamais
console-send-test = Envoyer une alerte de test
console-delivered = envoyé
console-add-email-title = Ajouter un courriel…
console-add-webhook-title = Ajouter un webhook…
console-smtp-server = Serveur SMTP
console-port = Port
console-encryption = Chiffrement
console-no-encryption = Aucun
console-smtp-user = Nom d’utilisateur (facultatif)
console-mail-from = Adresse de l’expéditeur
console-mail-to = Adresses des destinataires (séparées par des virgules)
console-webhook-url = URL (https://…)
console-webhook-token = Jeton Bearer (facultatif)
console-repeat-hours = Répéter toutes les (heures ; 0 : jamais)
console-daily-summary = Résumé quotidien à (HH:MM UTC ; facultatif)

## Users

console-roles-help = Les observateurs ont un accès en lecture seule. Les opérateurs peuvent aussi effectuer des modifications non destructives. Les administrateurs ont un accès complet.
console-add-user-title = Ajouter un utilisateur…
console-initial-password = Mot de passe (laisser vide pour créer un lien d’invitation)
console-link-expires = lien valable jusqu’au
console-change-role-title = Modifier le rôle…
console-reset-password = Créer un lien de réinitialisation
console-remove-user-warning = L’utilisateur et tous ses jetons d’API perdront immédiatement l’accès.

## Account

console-directory-account = Votre compte est géré par l’annuaire (LDAP ou Active Directory). Les jetons d’API sont réservés aux utilisateurs locaux.
console-current-password = Mot de passe actuel
console-new-password = Nouveau mot de passe
console-confirm-password = Confirmer le mot de passe
console-change-password = Changer le mot de passe
console-password-changed = Mot de passe modifié.
console-api-tokens = Jetons d’API
console-api-tokens-help = Les scripts envoient le jeton dans l’en-tête Authorization: Bearer. Référence de l’API :
console-expires = Expiration
console-never-expires = Jamais
console-create-token-title = Créer un jeton…
console-token-name = Nom du jeton
console-token-validity = Durée de validité (ex. 30d ; vide : sans expiration)
console-account = Compte
console-change-password-title = Changer le mot de passe…

## Sign-in

console-sign-in-title = Connexion
console-sign-in = Se connecter
console-user-name = Nom d’utilisateur
console-no-users = Aucun utilisateur pour l’instant. Pour créer le premier, exécuter ceci sur un nœud en tant que root :
console-import-ca = Pour éviter les avertissements de certificat, importer le certificat de l’autorité du cluster dans le navigateur :
console-welcome = Bienvenue
console-choose-password = Choisir un mot de passe d’au moins 10 caractères.
console-continue = Continuer

## Certificate

console-certificate-unusable = impossible d’utiliser le certificat de la console { $path } : { $reason } ; vérifier console.certificate et console.key dans la configuration
console-certificate-expires = le certificat de la console { $path } n’est valable que jusqu’au { $end } : remplacer le certificat et sa clé
console-certificate-not-yet-valid = le certificat de la console { $path } n’est pas valide avant le { $start }
console-certificate-other-key = il ne correspond pas à la clé { $key }
console-authority-expires = le certificat d’autorité { $path } n’est valide que jusqu’au { $end }

## Presenting a disk

console-close = Fermer
console-copy = Copier
console-present-title = Présenter un disque à un hôte…
console-present = Créer et afficher les commandes
console-host-kind = Type d’hôte
console-done-present = Le volume { $name } a été créé, et { $initiator } est autorisé à l’utiliser.
console-present-not-allowed = Le volume { $name } a été créé, mais l’hôte n’a pas été autorisé à l’utiliser : { $reason }
console-no-such-group = le groupe d’hôtes { $name } n’existe pas
console-commands-help = Exécuter ces commandes en tant que root.
console-commands-help-windows = Exécuter ces commandes dans PowerShell en tant qu’administrateur.
console-commands-chap = Si l’hôte a des identifiants CHAP, les configurer sur l’hôte avant sa connexion.
console-commands-once = Sur chaque hôte, une fois
console-commands-each = Sur chaque hôte, pour ce volume
console-commands-one = Sur un seul hôte. Ceci efface le volume
console-own-target = Utiliser la cible propre du volume au lieu d’un LUN
console-own-target-name = Cible propre
console-protocol = Protocole
console-lun-field = LUN (par défaut : le plus petit libre)
console-done-host = Hôte { $name } enregistré.
console-done-remove-host = Hôte { $name } supprimé.
console-no-such-host = Il n’y a pas d’hôte { $name }.
console-named-host = Hôte
console-host-name = Nom de l’hôte
console-add-host-title = Ajouter un hôte…
console-edit-host-title = Modifier les initiateurs…
console-chap-owner = Nom d’initiateur (IQN), host:NOM ou group:NOM
console-quota-in-force = Quota
console-reserved = Espace réservé
console-iops-in-force = Limite d’IOPS
console-bandwidth-in-force = Limite de débit

## Lists

console-no-match = Aucun résultat pour cette recherche.
console-pages = Pages
console-rows-shown = { $first }–{ $last } sur { $total }
console-rows-per-page = Afficher { $count } par page
console-previous = Précédent
console-next = Suivant

## Capacity

console-capacity-used = { $used } utilisés sur { $capacity } ({ $percent } %)
console-capacity-provisioned = { $provisioned } provisionnés ({ $percent } %)
console-capacity-deleted = { $size } dans des volumes supprimés, libérés au besoin
console-overcommitted = en surallocation

## Load

console-now = Maintenant
console-15-minutes = 15 min
console-1-hour = 1 heure
console-24-hours = 24 heures
console-period = Période
console-remove-filter = Retirer ce filtre
console-node-not-included = Le nœud { $node } n’est pas inclus : il est arrêté, ou utilise une version plus ancienne.
console-mean-latency = Latence moyenne (ms)
console-read = Lecture
console-written = Écriture
console-latency = Latence
console-idle = Aucune lecture ni écriture sur cette période.
console-busiest-volumes = Volumes les plus actifs
console-busiest-hosts = Hôtes les plus actifs

## REST API

rest-limit-invalid = limit doit être un nombre de 1 à { $most }
rest-filter-invalid = { $field } doit être l’une des valeurs { $values }
rest-item-not-found = { $path } n’existe pas

## Protocol values. The English labels are the values that the command line prints.

console-word-ok = ok
console-word-received = reçu
console-word-source = source
console-word-replica = réplique
console-word-promoting = en promotion
console-word-promoted = promu
console-word-connected = connecté
console-word-disconnected = déconnecté
console-word-waiting = en attente
console-word-transferring = en transfert
console-word-paused = suspendu
console-word-behind = en retard
console-word-diverged = divergent
console-word-unreachable = injoignable
console-word-checking = vérification
console-word-stopped = arrêté
console-word-in-sync = synchronisé
console-word-resyncing = en resynchronisation
console-word-solo = sur un seul nœud
console-word-offline = hors ligne
console-word-degraded = dégradé
console-word-rebuilding = en reconstruction
console-word-failing = défaillant
console-word-failed = hors service
console-word-missing = absent
console-word-spare = disque de secours
console-word-up = en marche
console-word-maintenance = en maintenance
console-word-down = injoignable
console-word-unspecified = inconnu
console-word-unknown = inconnu
console-word-viewer = observateur
console-word-operator = opérateur
console-word-administrator = administrateur
console-word-info = information
console-word-warning = avertissement
console-word-error = erreur
console-word-manual = manuel
console-word-schedule = planification
console-word-resync = resynchronisation
console-word-node = nœud
console-word-witness = témoin

## Replication
console-replication = Réplication
console-replicated-volumes = Volumes répliqués
console-remotes = Sites distants
console-remote = Site distant
console-direction = Sens
console-last-point = Dernier point de reprise
console-objective = Âge / objectif
console-objective-field = Alerter au-delà de (par défaut : deux fois l'intervalle)
console-replicate-every = Intervalle (1m ou plus)
console-space-here = Espace occupé ici
console-keep-points = Conservation des points de reprise
console-bandwidth-limits = Limites de débit
console-remote-quota = Quota (0 pour aucun)
console-remote-addresses = Adresses (HÔTE ou HÔTE:PORT)
console-pairing-token = Jeton d'appairage
console-add-remote-title = Ajouter un site distant
console-add-remote-help = Créez un jeton d'appairage sur le cluster qui recevra les répliques, puis collez-le ici.
console-remote-token-title = Créer un jeton d'appairage
console-remote-token-help = Le jeton permet à un seul autre cluster de répliquer vers celui-ci, et est valable un jour. Les limites laissées vides restent inchangées ; un nouveau site distant n'a pas de quota, et ses points de reprise sont conservés 30 jours.
console-remote-limits-title = Limites
console-remote-limits-help = Le quota et la conservation s'appliquent à ses répliques ici. Les limites de débit s'appliquent à l'envoi, par exemple « 80Mbit, 07:00-19:00=2M ».
console-remove-remote-warning = Le site distant ne pourra plus se connecter. Ses répliques restent, et peuvent être promues.
console-replicate-title = Répliquer des volumes
console-replicate-help = Plusieurs volumes, séparés par des virgules, reçoivent des points de reprise du même instant.
console-replication-schedule-title = Planification
console-send-now = Envoyer maintenant
console-pause-replication = Suspendre
console-resume-replication = Reprendre
console-remove-replication-help = Le volume ne sera plus répliqué. Les points de reprise existants restent.
console-test-recovery-title = Tester la reprise
console-test-recovery-help = Crée un clone inscriptible du dernier point de reprise. La réplication continue.
console-promote-title = Promouvoir
console-promote = Promouvoir
console-promote-warning = Le volume et son groupe deviennent inscriptibles, avec le dernier point de reprise envoyé par le site distant. Vérifiez qu'aucun hôte n'utilise les volumes du site distant.
console-reverse-title = Inverser
console-reverse = Inverser
console-reverse-warning = Les volumes du site distant sont écrasés dès que son administrateur y consent. Leur contenu est conservé dans des instantanés.
console-accept-title = Annuler la promotion
console-accept-warning = Ce volume passe en lecture seule, et le site distant l'écrase. Son contenu est conservé dans un instantané.
console-done-add-remote = Appairage avec le site distant { $name } effectué.
console-done-set-remote = Les limites du site distant { $name } ont été enregistrées.
console-done-remove-remote = Le site distant { $name } a été retiré.
console-done-replicate = La réplication vers le site distant { $remote } a commencé.
console-done-set-replication = La réplication de { $volume } a été modifiée.
console-done-run-replication = Un point de reprise de { $volume } est en cours d'envoi.
console-done-remove-replication = { $volume } n'est plus répliqué.
console-done-promote = { $volume } a été promu.
console-done-accept = { $volume } est de nouveau une réplique.
console-all-nodes = Tous les nœuds
console-open-other-node = Ouvrir la console du nœud { $node }
console-download = Télécharger
console-backup-title = Sauvegarde de la configuration
console-backup-help = Le fichier contient les clés et les secrets du cluster, sans les données des volumes. Gardez-le comme une clé privée, hors du cluster.
console-bundle-title = Dossier d’assistance
console-bundle-help = L’état, les événements et la configuration de ce nœud, sans secrets ni données des volumes.
console-bundle-failed = impossible de créer le dossier d’assistance : { $error }
console-rebalance-title = Rééquilibrer
console-rebalance-help = Déplace des volumes en miroir pour que les deux nœuds aient à peu près la même charge. Les hôtes continuent de travailler.
console-cluster-settings-title = Réglages du cluster
console-rebalance-field = Rééquilibrer au retour d’un nœud
console-done-rebalance = { $moved } volumes déplacés sur { $planned }.
console-policies = Politiques
console-policy = Politique
console-policies-help = Une politique donne à plusieurs volumes les mêmes instantanés, fenêtre de rétention et réplication. Rattachez-la à des volumes ou à une étiquette.
console-add-policy-title = Créer une politique
console-change-policy-title = Modifier
console-policy-interval-field = Intervalle, par exemple 1h (par défaut : un jour)
console-policy-time-field = Heure locale, par exemple 02:30
console-policy-days-field = Jours, par exemple lun-ven, ou 1 pour le premier du mois
console-time-zone = Fuseau horaire
console-time-zone-field = Fuseau horaire, par exemple Europe/Paris (par défaut : celui du nœud)
console-policy-consistent = Volumes d’une étiquette au même instant
console-policy-remote = Répliquer vers
console-policy-replication-field = Intervalle de réplication, par exemple 15min
console-policy-warning = Pour conserver moins qu’actuellement, saisissez
console-policy-attached = Rattachée à
console-next-snapshot = Prochain instantané
console-attach-title = Rattacher
console-detach-policy-title = Détacher
console-detach-policy-warning = Ces volumes n’auront plus d’instantanés de la politique, et perdent les points de restauration de sa fenêtre de rétention.
console-protect-title = Rattacher une politique
console-done-policy = Politique { $name } enregistrée. Volumes concernés : { $count }.
console-unprotected = Sans protection
console-unprotected-count = Volumes sans planification d’instantanés, fenêtre de rétention ni réplication : { $count }
console-frees = La suppression libère
console-clone-size = Taille, si elle dépasse celle de l’origine
console-discard-contents = Ne pas garder d’instantané du contenu actuel
console-deferred = Même si des clones en dépendent ; l’espace sera libéré après eux
console-needed-by = jusqu’à la disparition du clone { $clone }
console-done-defer = Volume { $name } supprimé. Son espace sera libéré après ses clones, dont { $clone }.
console-token-scope = Seulement les volumes de cette étiquette (CLÉ=VALEUR)
console-token-quota = Quota de ces volumes, par exemple 2T
console-sign-in-code = Code à usage unique, si vous en avez configuré un
console-one-time-code = Code de l’application
console-second-factor = Second facteur
console-second-factor-on = Activer
console-second-factor-off = Désactiver
console-second-factor-help = Ajoutez ce compte à une application d’authentification (TOTP), puis activez le second facteur avec un code de l’application.
console-second-factor-show = Afficher le code QR et la clé
console-second-factor-is-on = La connexion demande un code de votre application d’authentification.
console-second-factor-changed = Le second facteur a été modifié. Vos autres sessions sont terminées.
console-reset-second-factor = Retirer le second facteur
