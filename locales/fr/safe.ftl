# Les données qui sont en sécurité pendant une alerte ou un événement, par type. Chaque type a sa section dans docs/manual/runbook.md.

## Volumes

safe-not-redundant = toutes les écritures acquittées, sur le nœud qui a la copie à jour. Ce nœud sert les hôtes tant qu’il fonctionne.
safe-not-served = toutes les données présentes sur les disques des nœuds. Attendre ne fait rien perdre, et un nœud ne sert jamais un volume sans ses dernières écritures.
safe-started-after-stop = toutes les données. Rien n’a été écrit entre l’arrêt et le redémarrage.
safe-group-rollback = toutes les données. Aucun hôte ne peut lire ni écrire ces volumes tant que seuls certains sont restaurés.
safe-work-stalled = toutes les écritures acquittées et les instantanés. Un volume n’a pas de nouveau point de récupération avant la fin de sa restauration.
safe-job-paused = toutes les données. La tâche reprend où elle en était.
safe-recovery-stalled = toutes les écritures acquittées, mais sans redondance jusqu’à la fin de la resynchronisation ou de la reconstruction.
safe-volumes-found = les données et les instantanés de ces volumes. Ils ne sont ni servis ni écrasés, et aucun nouveau volume ne réutilise leur identité.
safe-volume-quota = toutes les écritures acquittées. Une fois le quota atteint, seules les écritures qui demandent un nouvel espace échouent ; ESXi et d’autres hyperviseurs mettent alors la machine virtuelle en pause. Les autres volumes ne sont pas touchés.
safe-snapshot-failed = le volume et ses instantanés existants.
safe-hosts-may-hold-still = toutes les données. Mais les hôtes sont peut-être encore figés, et leurs applications bloquées.

## Members

safe-member-unreachable = toutes les écritures acquittées. Les volumes synchronisés restent en ligne quand un seul des trois membres, nœud ou témoin, tombe en panne.
safe-link-lost = toutes les données. Les liaisons restantes portent tout le trafic.
safe-link-degraded = toutes les données. Le trafic emprunte une meilleure liaison s’il y en a une.
safe-no-majority = toutes les écritures acquittées. Un nœud isolé cesse de servir en quelques secondes, sauf s’il a la seule copie à jour.
safe-no-vote = toutes les écritures acquittées. L’autre nœud et le témoin forment un quorum sans ce nœud.
safe-vote-lost = toutes les écritures acquittées. Les deux autres membres forment un quorum.
safe-maintenance = toutes les données. L’autre nœud sert les volumes en miroir, et le nœud en maintenance reçoit chaque écriture tant qu’il fonctionne.
safe-data-service-silent = toutes les écritures acquittées.
safe-state-unwritable = toutes les données des volumes. Les changements de configuration sont refusés, ou faits par les deux autres membres.
safe-on-battery = toutes les écritures acquittées. Avant que la batterie soit vide, le nœud transfère ses volumes à l’autre si celui-ci peut servir, puis s’arrête proprement.
safe-ups-silent = toutes les données. Mais une coupure de courant passerait inaperçue jusqu’à l’arrêt brutal de la machine.

## Disks

safe-disk-out-of-service = toutes les données, tant que les autres disques du nœud sont sains. Le contenu de ce disque est reconstitué à partir d’eux à chaque lecture.
safe-disk-failing = toutes les données, tant que les autres disques du nœud sont sains. Les blocs que ce disque ne peut pas lire sont reconstitués à partir d’eux.
safe-disk-health-unknown = toutes les données. Les erreurs et les latences élevées restent détectées.
safe-disk-cache-lost = les volumes en miroir qui sont servis, car l’autre nœud avait les écritures. Les volumes locaux de ce nœud ont pu perdre leurs dernières écritures.
safe-disk-slow = toutes les données. Tant que le pool est redondant, les lectures passent par la parité ; les écritures attendent le disque.
safe-disk-not-encrypted = toutes les données. Mais quiconque emporte ces disques peut les lire.
safe-disk-no-space = toutes les données, et les lectures continuent. Les écritures attendent, et celles qui demandent un nouvel espace sont refusées.
safe-spare-used = toutes les données.
safe-spare-unusable = toutes les données. Mais ce disque de secours ne peut pas remplacer un disque en panne.
safe-fast-tier-suspended = toutes les données, tant que les autres disques du nœud sont sains. Les nouvelles écritures vont sur le niveau capacitif, et peuvent donc être plus lentes.
safe-copies-differ = toutes les données hors des plages indiquées. Les hôtes lisent la copie du nœud primaire : un déplacement ou un basculement change donc ce qu’ils voient dans ces plages.
safe-data-unrecoverable = tous les autres blocs. Ceux des volumes en miroir sont récupérés sur l’autre nœud, s’il les a. Lire un bloc irrécupérable donne une erreur, jamais des données fausses.
safe-block-lost = tous les autres blocs. Dans une paire, ce bloc est récupéré sur l’autre nœud, s’il l’a.
safe-rebuild-damage = tous les autres blocs. Dans une paire, ces blocs sont récupérés sur l’autre nœud, s’il les a.

## Pool

safe-pool-offline = les données sur les disques du pool, qui restent intactes. Dans une paire, l’autre nœud sert les volumes dont il a une copie à jour.
safe-pool-filling = toutes les écritures acquittées. Quand le pool est plein, seules les écritures qui demandent un nouvel espace échouent ; ESXi et d’autres hyperviseurs mettent alors la machine virtuelle en pause, sans perte de données.
safe-pool-stuck = toutes les écritures acquittées, et les lectures continuent. Les écritures sont bloquées, et les hôtes attendent.
safe-pool-stale = dans une paire, toutes les données de l’autre nœud. Les données périmées d’un volume en miroir ne sont jamais servies.
safe-pool-made-anew = toutes les écritures acquittées, sur l’autre nœud, qui sert les hôtes.
safe-pool-not-renewed = toutes les données de l’autre nœud, et celles que ce nœud peut encore lire, qu’il continue de servir.
safe-map-damaged = toutes les données hors de la partie endommagée de l’index et, dans une paire, toutes celles de l’autre nœud. Lire un bloc qu’aucun nœud ne peut fournir donne une erreur, jamais des données fausses.
safe-pool-map-lost = dans une paire, toutes les données de l’autre nœud. Sur ce nœud, les données hors de la partie endommagée de l’index sont de nouveau lisibles après un redémarrage.
safe-map-merging = toutes les écritures acquittées, sur l’autre nœud, qui sert les hôtes.

## Access

safe-login-refused = toutes les données. Seul cet hôte est refusé.
safe-chap-unreadable = toutes les données. Seul cet hôte ne peut pas se connecter.
safe-certificate-expires = toutes les données, et les hôtes ne sont pas touchés. Une fois le certificat expiré, les navigateurs affichent un avertissement pour la console, et les scripts qui utilisent l’API REST échouent.
safe-feature-unavailable = toutes les données. Le nœud fonctionne sans cette fonction.
safe-start-blocked = toutes les données. Le nœud sert les hôtes tant qu’il reste en marche.
safe-token-expires = toutes les données, et les hôtes connectés ne sont pas touchés. Un programme dont le jeton a expiré ne peut plus gérer les volumes.
safe-nodes-differ = toutes les données sont stockées normalement. Mais leur protection ou le comportement de la baie dépend du nœud.
safe-single-path = toutes les données. Seul cet hôte est touché, et seulement tant que ce nœud est arrêté.
safe-last-path = toutes les données. Les hôtes attendent, ou signalent des erreurs d’E/S, jusqu’au retour du nœud.

## Replication
safe-replication-behind = toutes les données de la source, et les points de reprise déjà arrivés.
safe-replication-failed = toutes les données de la source, et les points de reprise déjà arrivés.
safe-replicas-orphaned = les répliques et leurs derniers points de reprise, jusqu’à ce que vous les supprimiez.
safe-rehearsal = toutes les répliques et leurs points de reprise. Ce qui est écrit sur les clones n’est pas protégé.
safe-not-reversed = toutes les données, sauf si ce site est perdu.
safe-writes-left-behind = ces écritures, tant que vous ne supprimez pas les instantanés.
safe-rehearsal-overdue = toutes les données à la source, et les points de restauration arrivés.
safe-replication-diverged = les deux copies. Aucune n'est écrasée avant votre choix.
safe-host-key = Aucune donnée n’est touchée. L’hôte garde ses sessions en cours.
safe-duplicate-namespace = Aucune donnée n’est touchée tant que les deux accès restent en place.
safe-host-limit = Aucune donnée n’est touchée. Les hôtes connectés gardent leurs sessions.
safe-policy-failed = Les volumes et leurs instantanés antérieurs ne sont pas touchés.
safe-migrating = tout ce que les hôtes ont écrit dans le volume et tout ce qui est copié. Le reste n’est que sur la source.
safe-migration-stopped = tout ce que les hôtes ont écrit dans le volume. Les lectures de données non copiées attendent ou échouent.
safe-ca-rotation = toutes les données. Les membres munis d’un certificat de l’ancienne autorité sont encore acceptés.
safe-no-recipient = toutes les données.
safe-pool-single-parity = toutes les données. Le pool survit à la panne d’un disque.
safe-scrub-overdue = toutes les données lisibles. Chaque lecture reste vérifiée.
safe-window-interrupted = les volumes et leurs instantanés.
safe-window-shortened = les volumes, leurs instantanés et leurs points de reprise plus récents.
safe-policies-conflict = toutes les données. Les volumes sont répliqués vers le site distant de l’autre politique.
safe-policy-overridden = toutes les données de ce site. Le site distant a des données plus anciennes que ne le demande la politique, ou aucune.
safe-machine-split = toutes les données. Chaque réplique est cohérente en elle-même.
safe-unprotected = toutes les données, tant qu’aucun hôte ne les écrase.
safe-not-mirrored = toutes les données, tant que leur nœud et son pool fonctionnent.
safe-memory-too-small = toutes les écritures acquittées.
safe-host-refused = Aucune donnée n’est touchée. L’hôte n’a aucun chemin vers ses volumes par ce nœud.
