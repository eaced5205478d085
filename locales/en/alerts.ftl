delivery-address-invalid = "{ $address }" is not a valid email address: { $error }
delivery-mail-invalid = cannot build the email: { $error }
delivery-mail-server-failed = mail server { $server }: { $reason }
delivery-addresses-refused = the mail server refuses { $addresses }, and only the other addresses get alerts: { $reason }
delivery-webhook-unreachable = { $host }: { $reason }
delivery-webhook-refused = { $host } returned HTTP status { $status }
delivery-secret-unreadable = this node cannot decrypt the recipient's URL, password or token: its ca.key must be the same as on the other node; if it is, add the recipient again
delivery-timed-out = timed out after { $seconds } s
