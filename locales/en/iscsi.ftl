# Messages of the iSCSI target.

## Login

iscsi-login-refused = login refused with status { $status }: { $fault }
iscsi-login-version-unsupported = the initiator supports no common protocol version
iscsi-login-request-expected = the initiator sent a PDU that is not a login request
iscsi-login-pdu-malformed = the initiator sent a malformed PDU
iscsi-login-field-changed = a field that must stay constant changed during the login
iscsi-login-stage-wrong = the request is for the wrong login stage
iscsi-login-security-stage-skipped = the initiator skipped the security stage
iscsi-login-name-missing = InitiatorName or TargetName is missing
iscsi-login-name-invalid = InitiatorName or TargetName is not a valid iSCSI name
iscsi-login-session-type-unknown = unknown SessionType
iscsi-login-key-repeated = a key was sent twice or at the wrong stage
iscsi-login-value-invalid = a value is malformed or out of range
iscsi-login-no-common-method = the initiator and the target have no authentication method in common
iscsi-login-keys-out-of-order = authentication keys were sent out of order
iscsi-login-chap-response-wrong = wrong CHAP name or response
iscsi-login-mutual-secret-missing = the initiator requested mutual CHAP, but no mutual secret is set
iscsi-login-chap-reflected = the CHAP challenge was reflected, or both directions use the same secret
iscsi-login-not-authorized = the initiator is not allowed to access the target
iscsi-login-target-moved = the target has temporarily moved to another portal
iscsi-login-too-many-requests = the login took too many requests
iscsi-login-session-not-started = the session could not be started

## Negotiation text

iscsi-text-unterminated = the negotiation text does not end with a NUL
iscsi-text-not-utf8 = the negotiation text is not valid UTF-8
iscsi-text-value-missing = a key has no value
iscsi-text-key-malformed = a key name is malformed
iscsi-text-value-too-long = a value is too long
iscsi-text-too-many-keys = the request has too many keys
iscsi-text-too-long = the negotiation text is too long
iscsi-text-key-repeated = a key appears twice
