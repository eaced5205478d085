#!/bin/sh
# The acceptance test of the packages of `make deb`. Usage: acceptance.sh iscsi|nvme
#
# Ansible sets up two nodes, a witness and a third site. An emulated Debian host, set up as the manual says, runs PostgreSQL with
# its data and its WAL on two volumes. After a failure, the test only restores power and looks.
# A node's power failure loses its memory and network, but no write that its kernel had taken: tests/system/power_cuts.rs does that.
# shellcheck disable=SC2016 # commands for other machines
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/machines.sh
. scripts/machines.sh

if [ "${1:-}" != inside ]; then
    case ${1:-} in iscsi | nvme) ;; *) echo "usage: acceptance.sh iscsi|nvme" >&2 && exit 2 ;; esac
    { [ "$(uname -m)" = x86_64 ] && [ -w /dev/net/tun ] && [ -w /dev/loop-control ]; } || skip "this needs x86-64, root, tap and loop devices"
    scripts/prerequisites.sh release
    [ -e target/tools/linux-host/initrd ] || scripts/prerequisites.sh full
    debian_root site systemd,smartmontools,dbus,openssh-server,ansible-core,python3-apt
    debian_root host systemd-sysv,udev,dbus,linux-image-amd64,zstd,openssh-server,postgresql,e2fsprogs,open-iscsi,multipath-tools,nvme-cli
    isolate 5400 "$1"
fi
protocol=$2 began=$(date +%s) wait_seconds=400
# shellcheck source=scripts/acceptance/site.sh
. scripts/acceptance/site.sh
# shellcheck source=scripts/acceptance/host.sh
. scripts/acceptance/host.sh

stage() { echo "acceptance: $protocol: $(($(date +%s) - began)) s: $*"; }

# Waits until the array and the host are redundant, and then checks the database.
recovers() {
    until_true "the cluster does not become healthy" gemel status
    until_true "the host does not get its paths back" host gemel initiator check
    commits_go_on
    has_commits "$place/commits"
}

# The database has noticed nothing since it was started.
was_not_interrupted() {
    [ ! -s "$place/interruptions" ] || fail "a client was interrupted"
    host '! dmesg | grep -E "EXT4-fs (error|warning)|Buffer I/O error"' || fail "the host has seen errors"
}

# Stops the database, and rolls its volumes back to a point that has the commits in the file `restored`.
roll_back() { # roll_back ARGUMENT...
    stop_clients
    must host 'systemctl stop "postgresql@*" && umount /srv/data /srv/wal'
    must gemel snapshot rollback "$@" --force
    must host systemctl restart postgresql
    mv "$place/restored" "$place/commits"
    start_clients
    recovers
    is_consistent
}

# Starts the database from the volumes `data` and `wal` of the third site, which have the commits in the file.
start_at_third_site() { # start_at_third_site FILE
    for volume in data wal; do must on dr gemel access allow $volume host:db1 --lun auto; done
    boot_host
    until_true "the host does not boot" host true
    must host "gemel initiator connect --protocol $protocol 192.0.2.5"
    write_fstab dr
    must host 'systemctl stop srv-data.mount srv-wal.mount; systemctl restart postgresql'
    cp "$1" "$place/commits"
    start_clients
    commits_go_on
    has_commits "$place/commits"
    is_consistent
}

minute_snapshots() { gemel --json snapshot list data | grep '"every_seconds":60,' | field name; }

# Keeps the host from logging in to a node, or allows it again.
block_host() { # block_host NODE add|delete
    must nsenter -t "$(cat "$place/$1.pid")" -n ip route "$2" blackhole 192.0.2.6
}

begin_switch() { # begin_switch OLD-NODE REMOTE
    must on "$1" gemel replication switch --label app=epr --to "$2"
    until_true "the switch does not ask for the stop" eval "on $1 gemel job show switch:app=epr | tee /dev/stderr | grep 'stop the machines'"
}

# Stops the database, and starts it at the other site. The host stays logged in to both.
finish_switch() { # finish_switch OLD-NODE NEW-NODE REMOTE
    commits_go_on
    stop_clients
    must host 'systemctl stop "postgresql@*" srv-data.mount srv-wal.mount'
    must on "$1" gemel replication switch --label app=epr --to "$3" --force --wait
    must on "$2" gemel job wait switch:app=epr
    write_fstab "$2"
    reboot_host
    start_clients
    commits_go_on
    has_commits "$place/commits"
    is_consistent
}

stage "Ansible sets up the site"
start_network site
prepare_machines
prepare_host
boot_host
set_up_site
stage "the host is set up by the manual"
set_up_host
start_clients
recovers

stage "a room loses power"
must gemel volume move data --to a
power_off a
commits_go_on
boot a 1
recovers
was_not_interrupted

stage "a volume grows"
must gemel volume resize data --size 2200M
must host "gemel initiator rescan && blockdev --getsize64 /dev/disk/by-id/$(disk_of a data) | grep -x $((2200 << 20))"

stage "a disk fails"
fail_disk B_2
until_true "the spare is not used" eval 'gemel disk list | grep "ata-B_4" | grep -w ok'
recovers
was_not_interrupted

stage "the packages are upgraded node by node"
upgrade
recovers
was_not_interrupted

stage "the host reboots while a node is down"
power_off b
commits_go_on
reboot_host
commits_go_on
host test -e /root/guest-stopped || fail "the sessions have ended before their users"
until_true "the boot has not waited for the disks" host systemctl is-active guest
host gemel initiator check | grep -q 'no working path to a second node' || fail "the missing path is not reported"
# The new path then has another size than the old one.
must gemel volume resize wal --size 1100M
boot b 2
recovers
: >"$place/interruptions"
power_off a
commits_go_on
boot a 1
recovers
was_not_interrupted

stage "everything loses power, and the host comes back first"
power_off a b w
power_off_host
boot_host
# Longer than systemd waits for a disk by default.
until_true "the host does not boot" host true
sleep 100
until_true "the boot waits for ever" host systemctl is-active remote-fs.target
# This node answers for a while without quorum.
boot a 1
sleep 30
boot w 3
boot b 2
recovers
until_true "the attached volume is not mounted" host 'findmnt --fstab -n -o TARGET | xargs -n 1 mountpoint'
is_consistent

stage "a dropped table comes back from the window"
cp "$place/commits" "$place/restored"
# The time below is rounded down, and the last recovery point before it may be a second older.
sleep 3
second_before=$(date -u -d '1 second ago' +%FT%TZ)
must sql 'DROP TABLE ledger'
roll_back --label app=epr --at "$second_before" --confirm app=epr

stage "a dropped table comes back from a group snapshot"
cp "$place/commits" "$place/restored"
must gemel snapshot create label:app=epr@by-hand
must sql 'DROP TABLE ledger'
roll_back data wal@by-hand --confirm data,wal

stage "a dropped table comes back from a policy's snapshot"
cp "$place/commits" "$place/restored"
must gemel policy set gold --every 1min --keep 5
until_true "the policy takes no snapshot" eval 'minute_snapshots | grep .'
snapshot=$(minute_snapshots | head -n 1)
must gemel policy set gold --every 1min --off
must sql 'DROP TABLE ledger'
roll_back data "wal@$snapshot" --confirm data,wal

stage "the database starts from an earlier point of the third site, in a rehearsal"
cp "$place/commits" "$place/earlier"
must gemel replication run data --wait
sleep 2
earlier=$(date -u +%FT%TZ)
sleep 1
must sql 'CREATE TABLE later ()'
commits_go_on
cp "$place/commits" "$place/replicated"
must gemel replication run data --wait
power_off a b w
power_off_host
stop_clients
must on dr gemel host add db1 "$initiator"
must on dr gemel replication rehearse --label app=epr --at "$earlier"
start_at_third_site "$place/earlier"
[ "$(sql "SELECT to_regclass('later') IS NULL")" = t ] || fail "the rehearsal has a later point"
stop_clients
power_off_host

stage "the database starts from the third site's last point"
must on dr gemel replication promote --label app=epr --confirm app=epr
must on dr gemel replication rehearse --label app=epr --end --force
start_at_third_site "$place/replicated"
must sql 'SELECT FROM later'

stage "the database switches back"
# The host still looks for its outdated disks, and the switch would wait for it to log out of them.
boot a 1
block_host a add
boot b 2
block_host b add
boot w 3
until_true "the pair does not take the switch" gemel replication switch --label app=epr --from dr
begin_switch dr main
for node in a b; do block_host $node delete; done
finish_switch dr a main

stage "the database switches to the third site"
must on dr gemel replication switch --label app=epr --from main
begin_switch a dr
finish_switch a dr dr
until_true "the pair has an alert" gemel status
until_true "the third site has an alert" on dr gemel status
stage "passed, with $(wc -l <"$place/commits") recorded commits and $(sql 'SELECT count(*) FROM pgbench_history') of pgbench"
