#!/bin/sh
# Records what a release stores, as a fixture for tests/system/stored_state.rs.
#
#   scripts/record-fixture.sh PROGRAMS VERSION stopped   a pair, its witness and its third site, after `gemel cluster shutdown`
#   scripts/record-fixture.sh PROGRAMS VERSION killed    the same, killed during an import, a migration, a rollback and a switch
#
# PROGRAMS is a folder with the release's gemel, gemeld and gemel-witness. The archive has a folder for each machine, and:
#
#   expected/lists/MACHINE/COMMAND     what the release printed for that command, with `_` for each space
#   expected/contents/MACHINE/NAME     the bytes of a volume or a snapshot, worked out here and not read from the release
#
# In the configuration files, @FOLDER@ and @NETWORK@ stand for the folder and the first three numbers of the addresses.
set -eu
programs=$(realpath "$1") version=$2 ending=$3
cd "$(dirname "$0")/.."
# For QEMU's iSCSI driver.
# shellcheck source=scripts/steps.sh
. scripts/steps.sh
archive=$PWD/tests/system/fixtures/site-$version-$ending.tar.xz
[ ! -e "$archive" ] || { echo "$archive exists, and a fixture is never replaced" >&2 && exit 1; }

# No test listens in this network, so the addresses that stay in the state lead nowhere.
network=127.250.$(($$ % 256))
host=iqn.2026-11.org.example:host-1 secret=open-sesame-0123
folder=$(mktemp -d /tmp/gemel-fixture.XXXXXX)
cd "$folder"
trap '[ -e "$archive" ] || tail ./*/log; kill_all; rm -rf "$folder"' EXIT
trap 'exit 1' INT TERM

main() {
    install_pair
    use_volumes
    ! since 0.2.0 || use_life_cycle_and_replication
    ! since 0.3.0 || use_hosts_and_policies
    ! since 1.0.0 || use_groups
    [ "$ending" = stopped ] || begin_work
    record_lists
    if [ "$ending" = stopped ]; then
        on a cluster shutdown
        kill "$(cat w.pid)"
        [ ! -e far.pid ] || kill "$(cat far.pid)"
        wait
        rm ./*.pid
    else
        on a job list
        kill_all
    fi
    pack
}

install_pair() {
    # shellcheck disable=SC2046 # lists of options
    "$programs/gemel" --json cluster init campus --name a --address "$(address a)" --peer "b=$(address b)" \
        --witness "w=$(address w)" $(node_options a 3) >tokens
    start a
    # shellcheck disable=SC2046
    "$programs/gemel" cluster join "$(token_of b)" $(node_options b 4)
    "$programs/gemel" cluster join "$(token_of w)" --dir "$folder/w"
    ! since 1.0.0 || sed -i 's/^\[pool\]$/&\nparity = 2/' b/gemeld.toml
    start b
    start w
    for node in a b; do
        wait_until holds "$node" '[.members[] | select(.votes)] | length == 3' cluster show
    done
    wait_until on a status
}

use_volumes() {
    echo "$secret" >secret
    on a cluster set --space-warning 70 --space-error 93 --resync-limit 300M
    on a node room b 'Building B'
    on a user add anne --role administrator --password-file secret
    on a --json user token create anne monitoring --role viewer | jq -r .token >expected/token
    on a alert add webhook --url "http://$network.9:9/pager" --token-file secret --severity error
    on a access chap set "$host" --user host-1 --secret-file secret
    on a access group change servers --add "$host" --add iqn.2026-11.org.example:host-2

    create a db 2M --primary a
    write a db 0 1024
    snapshot a db monday
    write a db 512 1024
    snapshot a db tuesday --protect-until "$(date -u -d +30days +%F)"
    # Part of a block, and a hole.
    write a db 1001 2
    zero a db 128 64
    on a volume set db --iops 50000 --quota 32M
    on a snapshot schedule db --every 1day --keep 7
    on a volume home db a

    on a volume clone db@monday db-test
    cp expected/contents/a/db@monday expected/contents/a/db-test
    on a access allow db-test group:servers
    write a db-test 960 128

    create b logs 1M --primary b --sector 4096
    on a snapshot window logs 8h
    write b logs 0 256
    on a volume resize logs --size 2M
    truncate -s 2M expected/contents/a/logs
    write b logs 1792 256

    create b scratch 1M --local
    write b scratch 0 128

    # Node b misses a write and a snapshot, so that the logs have a failover and the pools a resync.
    kill -KILL "$(cat b.pid)"
    wait "$(cat b.pid)" || true
    wait_until holds a '.primary == "a"' volume show logs
    write a logs 128 64
    snapshot a logs alone
    start b
    wait_until on a status
    on a volume move logs --to b
}

use_life_cycle_and_replication() {
    on a volume set db --description 'Patient records' --label app=epr
    on a volume set logs --label app=epr
    on a volume rename db-test db-staging
    mv expected/contents/a/db-test expected/contents/a/db-staging
    on a access allow db iqn.2026-11.org.example:backup --read-only
    on a volume create deleted --size 1M
    on a volume delete deleted

    # shellcheck disable=SC2046
    "$programs/gemel" cluster init dr --single --name far $(node_options far 3)
    start far
    on a remote add dr "$(on far --json remote token --address "$(address far)" --quota 48M | jq -r .token)"
    on a replication add db logs --to dr --every 1h
    on a replication run db --wait
    # The next transfer has something to send.
    write a db 1536 64
    cp expected/contents/a/db expected/contents/a/logs expected/contents/far
}

use_hosts_and_policies() {
    on a host add kvm iqn.2026-11.org.example:kvm
    on a access allow db-staging host:kvm --lun 3
    on a host add fast nqn.2026-11.org.example:fast
    on a volume create namespace --size 1M
    on a access allow namespace host:fast --lun 0
    on a policy add nightly --at 02:30 --keep 30 --time-zone Europe/Paris
    on a policy attach nightly --label app=epr
    on a user token create anne proxmox --scope platform=pve --quota 1G >/dev/null
    create a archive 1M --primary a --compress on
    write a archive 0 512
    on a pool compress --wait
}

use_groups() {
    on a snapshot create db logs@together
    for volume in db logs; do
        cp "expected/contents/a/$volume" "expected/contents/a/$volume@together"
    done
}

begin_work() {
    create a imported 16M --primary a
    write a imported 0 512

    create far legacy 1M
    write far legacy 0 1024

    create a restored 4M --primary a
    write a restored 0 3584
    snapshot a restored good
    write a restored 128 3584
    cp expected/contents/a/restored expected/undone-rollback
    cp expected/contents/a/restored@good expected/contents/a/restored

    on a policy add far --replicate-to dr --group-by vm
    on a policy attach far --label platform=pve
    for volume in vm-1-a vm-1-b; do
        create a "$volume" 1M --primary a --label platform=pve --label vm=1
        write a "$volume" 0 256
    done
    wait_until on a replication run vm-1-b --wait

    # The switch waits for this host to log out, and has not sent its last write.
    mkfifo commands
    qemu-io --object "secret,id=secret,data=$secret" --image-opts "$(disk a vm-1-a)" <commands >/dev/null &
    echo $! >host.pid
    exec 3>commands
    wait_until holds a '.sessions > 0' volume show vm-1-a
    on a replication switch --label platform=pve --to dr --confirm platform=pve
    on far replication switch --label platform=pve --from campus --confirm platform=pve
    wait_until holds a 'tostring | contains("stop the machines")' job show switch:platform=pve
    write a vm-1-a 128 256
    cp expected/contents/a/vm-1-? expected/contents/far

    on far access allow legacy '*'
    on a volume migrate "iscsi://$(address far)/iqn.2026-11.io.gemel:dr:legacy/0" migrated --primary a --limit 16K
    cp expected/contents/far/legacy expected/contents/a/migrated
    on a access allow migrated group:servers
    write a migrated 901 64

    # The import waits for the rest of its input.
    mkfifo image
    on a volume import - imported --format raw --confirm imported <image &
    exec 4>image
    for piece in $(seq 14); do
        pattern "piece $piece" 64 && head -c 960K /dev/zero
    done >&4
    wait_until holds a '.used_bytes > 0 and .snapshot_bytes > 0' volume show imported

    # The rollback runs out of quota half way.
    on a volume set restored --quota 10M
    on a snapshot rollback restored@good --confirm restored
    wait_until holds a '.state == "waiting"' job show rollback:restored
}

record_lists() {
    wait_until holds a '.state == "in-sync"' volume show logs
    record a cluster_show volume_list snapshot_list access_list access_group_list user_list alert_list
    # Other snapshots come and go.
    jq -c 'select(.kind == "manual" and (.name | startswith("before-import-") | not))' expected/lists/a/snapshot_list >manual
    mv manual expected/lists/a/snapshot_list
    ! since 0.2.0 || record a remote_list replication_list
    ! since 0.2.0 || record far volume_list remote_list
    ! since 0.3.0 || record a host_show_kvm host_show_fast policy_list
}

pack() {
    machines=$(ls -d a b w far 2>/dev/null) || true
    for machine in $machines; do
        rm -f "$machine/log" "$machine"/*.sock
        sed -i "s|$folder|@FOLDER@|g; s|$network|@NETWORK@|g" "$machine"/*.toml
    done
    for file in ./*/disk-*; do
        fallocate --dig-holes "$file"
    done
    # shellcheck disable=SC2086 # a list of folders
    tar --create --sparse --sort=name --owner=0 --group=0 --numeric-owner expected $machines | xz -9 >archive
    mv archive "$archive"
    ls -l "$archive"
}

# since VERSION: whether the release is that one or a later one.
since() {
    printf '%s\n' "$1" "$version" | sort --check=quiet --version-sort
}

# address MACHINE: ends in the code of its first letter, as in the tests.
address() {
    printf '%s.%d' "$network" "'$1"
}

token_of() {
    jq -r ".tokens[] | select(.name == \"$1\").token" tokens
}

# node_options MACHINE DISKS: creates the disks, and prints the options of `cluster init` or `cluster join`.
node_options() {
    mkdir -p "$1" "expected/contents/$1"
    for number in $(seq "$2"); do
        truncate -s 128M "$1/disk-$number"
        echo "--disk $folder/$1/disk-$number"
    done
    echo "--dir $folder/$1 --portal $(address "$1"):3260 --console $(address "$1"):3262"
}

start() {
    if [ "$1" = w ]; then
        "$programs/gemel-witness" --config "$folder/w/witness.toml" >>w/log 2>&1 &
        echo $! >w.pid
        return
    fi
    if [ ! -e "$1/log" ]; then
        ! since 0.2.0 || printf '\n[replication]\nlisten = ["%s:3265"]\n' "$(address "$1")" >>"$1/gemeld.toml"
        "$programs/gemeld" --config "$folder/$1/gemeld.toml" format
    fi
    "$programs/gemeld" --config "$folder/$1/gemeld.toml" >>"$1/log" 2>&1 &
    echo $! >"$1.pid"
    wait_until on "$1" cluster show
}

# All at once, so that none sees another go.
kill_all() {
    pids=$(cat ./*.pid 2>/dev/null) || return 0
    # shellcheck disable=SC2086 # a list of numbers
    for signal in STOP KILL; do kill -$signal $pids || true; done
    rm ./*.pid
    exec 3>&- 4>&-
    wait
}

# on MACHINE ARGUMENT...
on() {
    socket=$folder/$1/gemeld.sock
    shift
    "$programs/gemel" --cluster "unix:$socket" "$@"
}

# holds MACHINE FILTER ARGUMENT...: whether a filter of jq is true of the command's output.
holds() {
    machine=$1 filter=$2
    shift 2
    [ "$(on "$machine" --json "$@" | jq "$filter")" = true ]
}

wait_until() {
    for _ in $(seq 200); do
        ! "$@" >/dev/null 2>&1 || return 0
        sleep 0.3
    done
    echo "timed out: $*" >&2
    "$@"
}

# record MACHINE COMMAND...
record() {
    machine=$1
    shift
    mkdir -p "expected/lists/$machine"
    for command; do
        # shellcheck disable=SC2046 # the words of the command
        on "$machine" --json $(echo "$command" | tr _ ' ') >"expected/lists/$machine/$command"
    done
}

# contents MACHINE NAME: the file with the expected bytes. Those of the pair are under a.
contents() {
    if [ "$1" = far ]; then echo "expected/contents/far/$2"; else echo "expected/contents/a/$2"; fi
}

# create MACHINE VOLUME SIZE OPTION...
create() {
    machine=$1 name=$2 size=$3
    shift 3
    on "$machine" volume create "$name" --size "$size" "$@"
    if [ "$machine" = far ]; then on far access allow "$name" "$host"; else on a access allow "$name" group:servers; fi
    truncate -s "$size" "$(contents "$machine" "$name")"
}

# snapshot MACHINE VOLUME NAME OPTION...
snapshot() {
    machine=$1 volume=$2 name=$3
    shift 3
    on "$machine" snapshot create "$volume@$name" "$@"
    cp "$(contents "$machine" "$volume")" "$(contents "$machine" "$volume@$name")"
}

# disk MACHINE VOLUME: the options with which QEMU opens it.
disk() {
    chap=
    [ "$1" = far ] || chap=,user=host-1,password-secret=secret
    echo "driver=iscsi,transport=tcp,portal=$(address "$1"):3260,lun=0,initiator-name=$host$chap,target=$(on "$1" --json volume show "$2" | jq -r .target)"
}

# pattern TAG KIB: sectors that all differ, and compress well.
pattern() {
    seq -f "$1 %g" "$(($2 * 2))" | awk '{ printf "%-511s\n", $0 }'
}

# write MACHINE VOLUME OFFSET_KIB KIB: as a host, and to the expected bytes.
write() {
    pattern "$2 at $3" "$4" >data
    change "$1" "$2" "write -s data $3k $4k"
}

zero() {
    change "$1" "$2" "write -z -u $3k $4k"
}

change() {
    qemu-io --format raw -c "$3" "$(contents "$1" "$2")" >/dev/null
    wait_until qemu-io --object "secret,id=secret,data=$secret" -c "$3" --image-opts "$(disk "$1" "$2")"
}

main
