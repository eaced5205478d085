# Messages of gemel-rpc: invalid requests and values.

## Requests

request-field-unknown = champ inconnu : { $field }
request-field-invalid = { $field } : { $reason }
disk-on-both-nodes = les deux nœuds ont un disque { $disk } : choisir le nœud avec --node

## Values

value-unknown = valeur inconnue « { $text } »
value-not-a-boolean = « { $text } » n’est ni true ni false
value-not-a-choice = « { $text } » ne fait pas partie de { $choices }
value-not-a-number = « { $text } » n’est pas un nombre entier
value-too-large = { $number } dépasse le maximum de { $max }
value-not-a-size = « { $text } » n’est pas une taille : utiliser par exemple 512M, 10G ou 1,5 Tio
value-not-a-duration = « { $text } » n’est pas une durée : utiliser par exemple 15min, 1h ou 30d
value-not-a-date = « { $text } » n’est pas une date : utiliser 2030-12-31, 2030-12-31 12:00 (UTC) ou 2030-12-31 12:00+01:00
value-time-without-zone = il manque le fuseau horaire : indiquer { $local } pour l’heure locale, ou { $utc } pour UTC

## The plan of a pool expansion

expansion-takes-grown-space = utiliser le nouvel espace des disques agrandis
expansion-adds-disks = ajouter au pool : { $paths }
expansion-adds-fast-disks = ajouter au niveau rapide : { $paths }
expansion-erases-disks = toutes les données de ces disques sont détruites
expansion-disks = disques : de { $from } à { $to }
expansion-parity = disques de parité : de { $from } à { $to }
expansion-converts = le niveau supporte la perte de deux disques quelconques une fois toutes ses données converties, et d’un seul jusque-là
expansion-leaves-fast-parity = le niveau rapide se convertit séparément : `gemel pool expand --fast DISK --parity 2`
expansion-capacity = capacité : de { $from } à { $to }, disponible immédiatement
expansion-capacity-unchanged = capacité : { $size }, inchangée
expansion-fast-disks = disques rapides : de { $from } à { $to }
expansion-fast-tier = niveau rapide : de { $from } à { $to }
expansion-restripes = { $size } de données existantes sont redistribués sur tous les disques en arrière-plan, à la priorité de reconstruction
expansion-leaves-unused = { $size } restent inutilisés, car chaque disque n’est utilisé qu’à hauteur du plus petit
expansion-is-permanent = les volumes restent en ligne et gardent leur redondance ; l’agrandissement ne peut pas être annulé

## Notes on a pool

pool-note-limits-mirroring = le pool du nœud { $node } limite les volumes en miroir à { $capacity } : l’agrandir avec `gemel pool expand DISK… --node { $node }`
pool-note-restripe = redistribution des données : { $percent } % de { $total }
pool-note-restripe-paused = redistribution des données : { $percent } % de { $total }, en pause jusqu’à la reconstruction ou au remplacement du disque { $slot }
pool-note-restripe-estimate = redistribution des données : { $percent } % de { $total }, { $rate }/s, encore { $left } environ
pool-note-double-parity = double parité : { $count ->
        [0] plus aucun disque ne peut tomber en panne
        [one] un disque de plus peut tomber en panne
       *[other] deux disques quelconques peuvent tomber en panne
    }
pool-note-double-parity-not-fast = double parité, sauf sur le niveau rapide : le convertir avec `gemel pool expand --fast DISK --parity 2`
pool-note-double-parity-fast-only = double parité sur le niveau rapide seulement : convertir les autres disques avec `gemel pool expand DISK --parity 2`
pool-note-converting = conversion en double parité : les données restantes n’en ont encore qu’une
pool-note-fast-tier = niveau rapide : { $used } utilisés sur { $capacity }, aucune lecture pour l’instant
pool-note-fast-tier-hit-rate = niveau rapide : { $used } utilisés sur { $capacity }, { $percent } % des lectures servies
pool-note-fast-tier-suspended = niveau rapide suspendu : il n’est plus redondant, donc les nouvelles écritures et ses données vont sur le niveau capacitif
pool-note-hard-disks = disques durs : détectés
pool-note-compression = compression : { $ratio }, { $saved } économisés
pool-note-compression-running = compression : { $ratio }, { $saved } économisés ; en cours, { $pending } restants au plus
pool-note-compression-pending = compression : { $ratio }, { $saved } économisés ; jusqu’à { $pending } de données encore récentes
pool-note-no-hard-disks = disques durs : aucun détecté
pool-note-cache = cache de lecture : { $used } utilisés sur { $capacity }
pool-note-cache-hit-rate = cache de lecture : { $used } utilisés sur { $capacity }, { $percent } % des lectures servies
