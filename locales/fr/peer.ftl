# Certificates, links between members, joining and the quorum thread.

## Certificate authority

certificate-create-failed = impossible de créer un certificat : { $error }
key-file-write-failed = impossible d’écrire { $path } : { $source }
key-file-read-failed = impossible de lire { $path } : { $source }
ca-key-mismatch = la clé { $path } ne correspond pas au certificat de l’autorité de certification du même répertoire
member-public-key-invalid = clé publique de membre non valide
peer-random-failed = impossible d’obtenir des octets aléatoires du système d’exploitation : { $error }

## TLS

peer-tls-read-failed = impossible de lire { $path } : { $source } ; vérifier tls_dir dans le fichier de configuration
peer-tls-files-invalid = les certificats et la clé de { $directory } ne sont pas valides ou ne correspondent pas : { $reason }
peer-certificate-unreadable = le certificat est illisible
client-certificate-missing = le client n’a pas de certificat de ce cluster
client-certificate-name-mismatch = le certificat du client ne correspond pas au membre qu’il déclare être
client-identity-revoked = l’identité de l’administrateur a été révoquée

## Handshake

hello-no-version = le pair n’a annoncé aucune version de protocole valide
hello-version-mismatch = { $peer } (gemel { $build }) prend en charge { $supported } du protocole { $protocol }, mais { $member } (gemel { $own_build }) prend en charge { $own } : mettre à niveau le plus ancien
hello-release-too-old = { $peer } exécute gemel { $build }, trop ancien pour cette version : mettre d’abord tous les membres à niveau vers 1.1.0, ou arrêter toute la paire et son témoin et les mettre à niveau en une fois
hello-other-cluster = { $peer } appartient au cluster { $peer_cluster }, mais { $member } appartient au cluster { $cluster }
hello-unknown-member = la configuration de { $member } ne contient aucun membre « { $peer } » : vérifier [[pair.peers]]
hello-kind-mismatch = { $peer } est configuré ici avec un autre rôle (nœud ou témoin)
member-kind-unspecified = le pair n’est ni un nœud ni un témoin

## Links

peer-connect-timeout = délai de connexion dépassé
link-failure-at = { $address } : { $reason }
link-closed-at-once = il ferme aussitôt la connexion ; vérifier l’horloge et le journal de cette machine
link-rejected = refusé : { $reason }
link-certificate-refused = { $error }
link-claimed-name = { $error } : { $name }
link-queue-full = la file d’envoi est pleine
link-request-timeout = la requête a expiré
link-wrong-member = { $expected } était attendu à cette adresse, mais { $found } a répondu
link-hello-timeout = délai dépassé en attendant le message hello du pair
link-hello-expected = erreur de protocole : la première trame n’est pas un message hello

## Joining

join-token-unknown = jeton d’adhésion inconnu : un jeton n’est valide que sur le nœud qui l’a créé, et un jeton plus récent pour la même machine le révoque
join-token-expired = le jeton d’adhésion pour { $name } a expiré : en créer un nouveau avec `gemel cluster token { $name }`
join-token-used = le jeton d’adhésion pour { $name } a déjà été utilisé, par une autre machine ou avant la réinstallation de celle-ci : en créer un nouveau avec `gemel cluster token { $name }`
join-token-other-member = le jeton d’adhésion est destiné au { $is_witness ->
        [true] témoin
       *[false] nœud
    } { $name }, et non au { $requested_witness ->
        [true] témoin
       *[false] nœud
    } { $requested }
join-token-store-failed = impossible d’accéder au fichier des jetons d’adhésion { $path } : { $reason }
join-member-not-configured = la configuration de { $node } ne contient aucun autre membre nommé { $name } : vérifier [[pair.peers]]
join-no-listen-address = pair.listen, dans la configuration de { $node }, ne contient aucune adresse joignable par une autre machine : indiquer les adresses du nœud au lieu de 0.0.0.0 ou [::]
join-ca-unavailable = { $error } ; les deux nœuds ont la clé de l’autorité de certification : essayer sur l’autre nœud
join-version-mismatch = { $node } prend en charge la version { $version } du protocole d’adhésion, mais cette machine utilise la version { $requested } : utiliser la même version de gemel sur les deux
join-release-too-old = cette machine exécute une version antérieure à 1.1.0, trop ancienne pour le cluster : la mettre à niveau, puis relancer cette commande
join-rate-limited = trop de jetons d’adhésion non valides depuis cette adresse : réessayer dans une minute
join-no-remote-address = la connexion n’a pas d’adresse distante
join-certificate-unreadable = le nouveau certificat est illisible

## Quorum

quorum-log-unusable = le journal de consensus dans { $directory } est inutilisable : { $source }
quorum-consensus-start-failed = impossible de démarrer le consensus : { $error }
quorum-log-exists = un cluster existe déjà dans { $directory }
quorum-start-failed = impossible de démarrer le service de quorum : { $reason }
quorum-thread-exited = le thread du quorum s’est arrêté

## Remotes
remote-token-missing = ceci n'est pas un jeton d'appairage : créez-en un sur l'autre cluster avec `gemel remote token`
remote-token-damaged = le jeton d'appairage est abîmé : copiez-le en entier
remote-token-newer = le jeton d'appairage vient d'une version plus récente : mettez ce cluster à niveau
remote-identity-unusable = la clé de réplication du cluster est inutilisable : { $error }
remote-key-differs = un autre cluster répond à cette adresse
