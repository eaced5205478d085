# The connections between the nodes for mirroring and forwarded commands.

## Setup and handshake

mirror-link-setup-failed = cannot set up the mirror connections: { $error }
mirror-link-connect-timeout = the connection attempt timed out
mirror-link-request-timeout = the request timed out
mirror-link-hello-timeout = timed out waiting for the peer's hello
mirror-link-hello-expected = protocol error: the first frame is not a hello
mirror-link-release-too-old = { $peer } runs a release that is too old to mirror with this one: upgrade every member to 1.1.0 first
mirror-link-no-forwarding = this node does not accept forwarded commands
mirror-link-node-stopping = this node is stopping

## Why a connection ended

mirror-link-closed-at = { $address }: { $reason }
mirror-link-closed-by-peer = the peer closed the connection
mirror-link-replaced = the connection was replaced by a newer one, or the node is stopping
mirror-link-left-for-better = the connection moves to a better link
mirror-link-timed-out = the connection timed out
mirror-link-nothing-received = nothing received for { $seconds } s
mirror-link-second-hello = protocol error: received a second hello
mirror-link-invalid-frame = protocol error: received a malformed frame
mirror-link-invalid-message = cannot decode a message: { $error }
mirror-link-invalid-response = cannot decode a response: { $error }
