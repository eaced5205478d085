# Messages du démarrage, de l’arrêt et du port de cluster de gemeld.

## Démarrage et arrêt

node-service-ready = le nœud { $node } du cluster { $cluster } est prêt
node-service-stopping = le nœud { $node } s’arrête
node-still-starting = le nœud démarre : il attend peut-être que les autres membres l’acceptent
node-shutting-down = le nœud s’arrête

## Port du cluster

witness-cannot-manage = { $name } est un témoin et ne peut pas administrer le cluster
administrator-identity-required = { $error } : indiquer une identité d’administrateur avec --identity (admin.pem, du premier nœud)
machine-joined = une machine à l’adresse { $from } a rejoint le cluster sous le nom { $name }
machine-join-refused = une demande d’adhésion de { $from } a été refusée : { $reason }
