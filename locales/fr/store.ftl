# Erreurs et événements du stockage journalisé.

## Reprise

recovery-array-offline = l’ensemble des disques est passé hors ligne pendant la reprise
recovery-root-unsupported = l’enregistrement racine du superbloc est dans un format que cette version ne prend pas en charge
recovery-checkpoint-damaged = le point de reprise est endommagé et ne peut pas être reconstitué par la parité ; restaurer ce nœud depuis l’autre
recovery-batch-lost = le lot { $number } du journal a été acquitté mais n’est plus lisible ; ouvrir le pool perdrait des écritures. Rebrancher tout disque absent, ou restaurer ce nœud depuis l’autre
recovery-disks-unreadable = il y a plus de disques présents mais illisibles que la parité n’en couvre. Rien n’a été modifié : le pool pourra être ouvert dès qu’ils seront lisibles
recovery-superblocks-stale = les superblocs les plus récents sont illisibles : le journal est plus récent que ceux qui restent lisibles, et ouvrir le pool perdrait des écritures. Rebrancher tout disque absent, ou restaurer ce nœud depuis l’autre
recovery-map-inconsistent = l’index des blocs est incohérent ; restaurer ce nœud depuis l’autre
recovery-pool-too-small = le pool est trop petit

## Blocs perdus et reconstructions

store-block-lost = le bloc { $block } du volume { $volume } est illisible sur le disque { $slot } et ne peut pas être reconstitué par la parité. Seul ce bloc est touché. Dans une paire, il est récupéré sur l’autre nœud. Si aucun nœud ne l’a, ses données sont perdues et sa lecture échoue jusqu’à ce qu’il soit réécrit : le restaurer depuis une sauvegarde
store-disk-rebuilt = le disque { $slot } est reconstruit ; { $next }
store-disk-replaced = le remplacement du disque { $slot } est terminé. L’ancien disque { $old } n’est plus utilisé et peut être retiré
store-rebuild-damage = { $count } { $count ->
        [one] bloc du segment { $segment } ne peut pas être reconstruit
       *[other] blocs du segment { $segment } ne peuvent pas être reconstruits
    } à cause de données corrompues ou illisibles sur un autre disque, à commencer par le bloc { $block } du volume { $volume }. Tous les autres blocs sont intacts. Dans une paire, les blocs touchés sont récupérés sur l’autre nœud ; sinon, les restaurer depuis une sauvegarde

## Espace et index des blocs

store-writes-stuck = les écritures sont bloquées car le nettoyage ne peut pas libérer d’espace, bien que le pool ne soit pas plein. Aucune écriture acquittée n’est perdue, et les lectures continuent. Si des disques ont des erreurs de lecture, les corriger d’abord : ce nœud ne peut pas rouvrir son pool sans ces disques. Sinon, redémarrer ce nœud ; si cela ne suffit pas, déplacer des volumes hors du pool
store-map-damaged = une partie de l’index des blocs du pool est illisible et ne peut pas être reconstituée par la parité. Les blocs qu’elle décrit ne peuvent être ni lus ni nettoyés, et le compactage de l’index bute sur elle. Toutes les autres données sont disponibles, et aucune donnée erronée n’est renvoyée. Dans une paire, ce nœud recrée son pool automatiquement dès que l’autre nœud a toutes les données ; sur un nœud unique, copier les volumes ailleurs
store-map-lost = le pool est hors ligne : une partie de son index des blocs est endommagée, et l’index n’a plus d’espace pour de nouvelles entrées. Dans une paire, l’autre nœud n’a perdu aucune écriture acquittée, et ce nœud recrée son pool et se resynchronise automatiquement. Sur un nœud unique, le redémarrer et copier les volumes ailleurs
store-map-compacting = un instantané que ce nœud a supprimé lorsqu’il fonctionnait seul doit être recréé. L’index des blocs du pool est d’abord entièrement compacté, ce qui prend quelques minutes, et jusqu’à une heure pour un grand pool. Le volume se resynchronise ensuite automatiquement
store-map-repaired = la partie endommagée de la table des blocs a été resynchronisée depuis l’autre nœud : volume { $volume }, à partir de l’octet { $offset }

## Agrandissement et niveaux

store-expanded = le pool a été agrandi. Il compte maintenant { $disks } disques, et son nouvel espace est utilisable immédiatement
store-checksums-converting = le pool réécrit ses anciennes données avec des sommes de contrôle à clé, à la priorité de reconstruction. Les hôtes continuent de fonctionner, mais les lectures aléatoires de ces données sont plus lentes d’ici là
store-checksums-converted = toutes les données du pool ont des sommes de contrôle à clé
store-restriped = toutes les données sont réparties sur les { $disks } disques du pool
store-double-parity = le pool a maintenant une double parité ; { $next }
store-fast-double-parity = le niveau rapide a maintenant une double parité ; { $next }
store-fast-tier-suspended = le niveau rapide a perdu sa redondance. Les écritures vont sur les autres disques, ce qui est plus lent, et ses données y sont déplacées. Remplacer le disque rapide
store-fast-tier-resumed = le niveau rapide est de nouveau utilisé
store-shrunk = le pool n’utilise plus ces disques, qui peuvent être retirés : { $paths }
store-shrink-no-space = les données et réservations demandent { $needed } Mio avec une marge, et les disques restants contiennent { $usable } Mio
store-shrink-cancel-interrupted = le pool a été fermé ; à son retour, `gemel pool show` indique s’il est encore en cours de réduction
store-shrink-unreadable = certaines données du pool ne peuvent pas être déplacées : lancez `gemel pool scrub start` et suivez `gemel status`
store-shrink-no-free-segments = le pool n’a pas pu libérer assez de segments à temps : réessayez
