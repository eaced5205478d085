# The connections between the nodes for mirroring and forwarded commands.

## Setup and handshake

mirror-link-setup-failed = impossible d’établir les connexions de miroir : { $error }
mirror-link-connect-timeout = la tentative de connexion a expiré
mirror-link-request-timeout = la requête a expiré
mirror-link-hello-timeout = délai dépassé en attendant le message hello du pair
mirror-link-hello-expected = erreur de protocole : la première trame n’est pas un message hello
mirror-link-release-too-old = { $peer } exécute une version trop ancienne pour la mise en miroir avec celle-ci : mettre d’abord tous les membres à niveau vers 1.1.0
mirror-link-no-forwarding = ce nœud n’accepte pas les commandes relayées
mirror-link-node-stopping = ce nœud est en cours d’arrêt

## Why a connection ended

mirror-link-closed-at = { $address } : { $reason }
mirror-link-closed-by-peer = le pair a fermé la connexion
mirror-link-replaced = la connexion a été remplacée par une plus récente, ou le nœud est en cours d’arrêt
mirror-link-left-for-better = la connexion passe sur une meilleure liaison
mirror-link-timed-out = la connexion a expiré
mirror-link-nothing-received = aucune donnée reçue depuis { $seconds } s
mirror-link-second-hello = erreur de protocole : second message hello reçu
mirror-link-invalid-frame = erreur de protocole : trame mal formée reçue
mirror-link-invalid-message = impossible de décoder un message : { $error }
mirror-link-invalid-response = impossible de décoder une réponse : { $error }
