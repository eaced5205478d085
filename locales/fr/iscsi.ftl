# Messages de la cible iSCSI.

## Connexion

iscsi-login-refused = connexion refusée avec le code { $status } : { $fault }
iscsi-login-version-unsupported = l’initiateur ne prend en charge aucune version commune du protocole
iscsi-login-request-expected = l’initiateur a envoyé une PDU qui n’est pas une demande de connexion
iscsi-login-pdu-malformed = l’initiateur a envoyé une PDU mal formée
iscsi-login-field-changed = un champ qui doit rester constant a changé pendant la connexion
iscsi-login-stage-wrong = la demande ne correspond pas à l’étape en cours de la connexion
iscsi-login-security-stage-skipped = l’initiateur a sauté l’étape de sécurité
iscsi-login-name-missing = il manque InitiatorName ou TargetName
iscsi-login-name-invalid = InitiatorName ou TargetName n’est pas un nom iSCSI valide
iscsi-login-session-type-unknown = SessionType inconnu
iscsi-login-key-repeated = un paramètre a été envoyé deux fois ou à la mauvaise étape
iscsi-login-value-invalid = une valeur est mal formée ou hors limites
iscsi-login-no-common-method = l’initiateur et la cible n’ont aucune méthode d’authentification en commun
iscsi-login-keys-out-of-order = les paramètres d’authentification ont été envoyés dans le désordre
iscsi-login-chap-response-wrong = nom ou réponse CHAP incorrects
iscsi-login-mutual-secret-missing = l’initiateur a demandé le CHAP mutuel, mais aucun secret mutuel n’est défini
iscsi-login-chap-reflected = le défi CHAP a été renvoyé tel quel, ou le même secret sert dans les deux sens
iscsi-login-not-authorized = l’initiateur n’est pas autorisé à accéder à la cible
iscsi-login-target-moved = la cible a été déplacée temporairement vers un autre portail
iscsi-login-too-many-requests = la connexion a nécessité trop de demandes
iscsi-login-session-not-started = la session n’a pas pu démarrer

## Texte de négociation

iscsi-text-unterminated = le texte de négociation ne se termine pas par un NUL
iscsi-text-not-utf8 = le texte de négociation n’est pas en UTF-8 valide
iscsi-text-value-missing = un paramètre n’a pas de valeur
iscsi-text-key-malformed = un nom de paramètre est mal formé
iscsi-text-value-too-long = une valeur est trop longue
iscsi-text-too-many-keys = la demande a trop de paramètres
iscsi-text-too-long = le texte de négociation est trop long
iscsi-text-key-repeated = un paramètre apparaît deux fois
