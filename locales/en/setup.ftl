# The pages of `gemel setup`.

## Settings

setup-title = Setup
setup-heading = Set up this machine
setup-no-changes-yet = No changes are made until you review and confirm the settings.
setup-create-cluster = Create a cluster (first of two nodes)
setup-join-cluster = Join a cluster with a token (second node or witness)
setup-single-node = Single node (no mirroring)
setup-cluster-name-field = Cluster name (cannot be changed later)
setup-node-name = Node name
setup-node-addresses-field = Node IP address (two addresses for two links)
setup-node-room = Node room (optional, e.g. Building A, 1st floor)
setup-peer-name = Second node name
setup-peer-addresses = Second node IP address (one or two)
setup-peer-room = Second node room (optional)
setup-witness-name = Witness name (a small machine in a third location)
setup-witness-address = Witness IP address
setup-witness-room = Witness room (optional)
setup-join-token-field = Join token (shown on the first node)
setup-witness-needs-no-disks = A witness needs no disks: do not select any.
setup-single-node-note = A single node can become a pair later.
setup-pool-disks = Pool disks (three or more, preferably of equal size)
setup-other-disks = Additional disks (paths)
setup-remote-console = Allow console access from other machines
setup-continue = Continue

## Invalid settings

setup-invalid-field = { $field }: { $error }
setup-cluster-name = Cluster name
setup-join-token = Join token
setup-room = Room
setup-disks = Disks
setup-no-disks = Disks: select the disks for the pool
setup-name-mismatch = The name does not match. Nothing was changed.

## Review

setup-review = Review the settings
setup-this-machine = This machine
setup-role-single = single node of a new cluster
setup-role-first = first node of a new cluster
setup-role-second = second node
setup-role-witness = witness
setup-role-node = node
setup-cluster = Cluster
setup-peer = Second node
setup-witness = Witness
setup-node-addresses = Node addresses
setup-rooms = Rooms
setup-disks-to-format = Disks to format
setup-single-disk-warning = A single disk has no redundancy. If it fails, all data on this node is lost.
setup-used-disks-note = Disks that contain data are not formatted without a second confirmation.
setup-type-name = To start, type the name of this machine:
setup-start = Start setup
setup-start-over = Start over

## Progress

setup-step-configure = Create keys and configuration
setup-step-format = Format the disks
setup-step-start = Start the service
setup-step-members = Wait for all members to join
setup-step-administrator = Create an administrator
setup-other-machines = Set up the other machines
setup-other-machines-help = On each machine, install the package, run gemel setup as root, and enter its join token. A token can be used once and expires after one day. Keep it secret.
setup-members = Cluster members
setup-member-joined = joined
setup-member-not-voting = connected, not voting yet
setup-member-absent = not connected yet
setup-first-user = First console user
setup-administrator-name = Administrator user name
setup-complete = Setup is complete on this machine.
setup-open-console = Set a password and open the console
setup-closed = The setup wizard has now closed.

## Failures

setup-nothing-set-up = Nothing was set up.
setup-retry = Retry this step
setup-erase-warning = Format the disks even if they contain data. All data on them will be permanently lost.
setup-type-to-confirm = To confirm, type:
setup-erase = Erase the disks
setup-fast-disks = Flash disks for a fast tier, in front of hard disks (optional)
setup-spare-disks = Spare disks, which replace a failed disk automatically (optional)
setup-parity = Parity
setup-parity-recommended = As recommended: double from eight disks or 8 TB a disk
setup-parity-single = Single (RAID 5): one disk may fail
setup-parity-double = Double (RAID 6): any two disks may fail
setup-encrypt = Encrypt the disks. This cannot be added later without replacing them.
setup-compress = Compress new volumes. This often halves the space of system disks and databases, but not of images.
setup-encryption = Encryption
setup-key-warning = Copy this key file to a safe place after the setup. Without it, this node's disks cannot be read.
setup-iscsi-network = iSCSI network
setup-portals-field = This node's addresses in the iSCSI network (default: all its addresses)
