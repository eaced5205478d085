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
