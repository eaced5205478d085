# Certificates, links between members, joining and the quorum thread.

## Certificate authority

certificate-create-failed = cannot create a certificate: { $error }
key-file-write-failed = cannot write { $path }: { $source }
key-file-read-failed = cannot read { $path }: { $source }
ca-key-mismatch = the key { $path } does not match the CA certificate in the same directory
member-public-key-invalid = not a valid member public key
peer-random-failed = cannot get random bytes from the operating system: { $error }

## TLS

peer-tls-read-failed = cannot read { $path }: { $source }; check tls_dir in the configuration file
peer-tls-files-invalid = the certificates and key in { $directory } are invalid or do not match: { $reason }
peer-certificate-unreadable = cannot parse the certificate
client-certificate-missing = the client has no certificate from this cluster
client-certificate-name-mismatch = the client's certificate does not match the member that it claims to be
client-identity-revoked = the administrator's identity has been revoked

## Handshake

hello-no-version = the peer sent no valid protocol version
hello-version-mismatch = { $peer } (gemel { $build }) supports { $supported } of the { $protocol } protocol, but { $member } (gemel { $own_build }) supports { $own }: upgrade the older one
hello-release-too-old = { $peer } runs gemel { $build }, which is too old for this release: upgrade every member to 1.1.0 first, or stop the whole pair and its witness and upgrade them at once
hello-other-cluster = { $peer } belongs to cluster { $peer_cluster }, but { $member } belongs to cluster { $cluster }
hello-unknown-member = the configuration of { $member } has no member "{ $peer }": check [[pair.peers]]
hello-kind-mismatch = { $peer } is configured here with a different role (node or witness)
member-kind-unspecified = the peer is neither a node nor a witness

## Links

peer-connect-timeout = connection timed out
link-failure-at = { $address }: { $reason }
link-closed-at-once = it closes the connection at once; check that machine's clock and log
link-rejected = refused: { $reason }
link-certificate-refused = { $error }
link-claimed-name = { $error }: { $name }
link-queue-full = the send queue is full
link-request-timeout = the request timed out
link-wrong-member = expected { $expected } at this address, but { $found } responded
link-hello-timeout = timed out waiting for the peer's hello
link-hello-expected = protocol error: the first frame is not a hello

## Joining

join-token-unknown = unknown join token: a token is valid only on the node that created it, and a newer token for the same machine revokes it
join-token-expired = the join token for { $name } has expired: create a new one with `gemel cluster token { $name }`
join-token-used = the join token for { $name } has already been used, by another machine or before this one was reinstalled: create a new one with `gemel cluster token { $name }`
join-token-other-member = the join token is for { $is_witness ->
        [true] witness
       *[false] node
    } { $name }, not for { $requested_witness ->
        [true] witness
       *[false] node
    } { $requested }
join-token-store-failed = cannot access the join token file { $path }: { $reason }
join-member-not-configured = the configuration of { $node } has no other member named { $name }: check [[pair.peers]]
join-no-listen-address = pair.listen in the configuration of { $node } has no address that another machine can connect to: list the node's own addresses instead of 0.0.0.0 or [::]
join-ca-unavailable = { $error }; both nodes have the CA key, so try the other node
join-version-mismatch = { $node } supports version { $version } of the join protocol, but this machine uses version { $requested }: use the same version of gemel on both
join-release-too-old = this machine runs a release before 1.1.0, which is too old for the cluster: upgrade it, then run this command again
join-rate-limited = too many invalid join tokens from this address: try again in a minute
join-no-remote-address = the connection has no remote address
join-certificate-unreadable = cannot parse the new certificate

## Quorum

quorum-log-unusable = cannot use the consensus log in { $directory }: { $source }
quorum-consensus-start-failed = cannot start consensus: { $error }
quorum-log-exists = a cluster already exists in { $directory }
quorum-start-failed = cannot start the quorum service: { $reason }
quorum-thread-exited = the quorum thread has exited

## Remotes
remote-token-missing = this is not a pairing token: create one on the other cluster with `gemel remote token`
remote-token-damaged = the pairing token is damaged: copy all of it
remote-token-newer = the pairing token was created by a newer release: upgrade this cluster
remote-identity-unusable = the cluster's replication key is unusable: { $error }
remote-key-differs = a different cluster responds at this address
