delivery-address-invalid = « { $address } » n’est pas une adresse de courriel valide : { $error }
delivery-mail-invalid = impossible de composer le courriel : { $error }
delivery-mail-server-failed = serveur de courriel { $server } : { $reason }
delivery-addresses-refused = le serveur de courriel refuse { $addresses }, et seules les autres adresses reçoivent les alertes : { $reason }
delivery-webhook-unreachable = { $host } : { $reason }
delivery-webhook-refused = { $host } a renvoyé le code HTTP { $status }
delivery-secret-unreadable = ce nœud ne peut pas déchiffrer l’URL, le mot de passe ou le jeton du destinataire : son fichier ca.key doit être identique à celui de l’autre nœud ; si c’est le cas, ajouter de nouveau le destinataire
delivery-timed-out = délai de { $seconds } s dépassé
