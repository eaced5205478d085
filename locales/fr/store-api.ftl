# Erreurs d’un stockage de blocs.

## Erreurs du stockage

store-out-of-space = le pool n’a plus d’espace libre
store-block-unrecoverable = le bloc { $block } du volume { $volume } est irrécupérable
store-offline = le pool est hors ligne
store-no-such-volume = le volume { $volume } n’est pas dans le pool
store-no-such-snapshot = le volume { $volume } n’a pas d’instantané { $epoch }.{ $sequence }
store-too-many-snapshots = le volume { $volume } a atteint la limite de { $max } instantanés
store-volume-has-clones = le volume { $clone } est un clone du volume { $volume } et en dépend
store-blocks-not-shared = les blocs du volume { $volume } ne peuvent pas être partagés : leur contenu diffère sur ce nœud
store-clone-chain-too-long = le volume { $volume } a atteint la limite de { $max } niveaux de clones
