# shellcheck shell=sh
# shellcheck disable=SC2016 # scripts that are expanded elsewhere
# Sourced by the tests of the packages. A machine is a Debian root file system that boots systemd in its own namespaces. The
# machines share a private network, and end with the test.

# shellcheck source=scripts/skip.sh
. scripts/skip.sh
test_name=$(basename "$0" .sh)
place=$PWD/target/$test_name

# debian_root NAME PACKAGE,...: builds target/tools/NAME-root.tar, once
debian_root() {
    archive=target/tools/$1-root.tar
    [ "$(id -u)" = 0 ] || skip "the test machines need root"
    scripts/prerequisites.sh deb
    [ ! -e "$archive" ] || [ "$(cat "$archive.packages" 2>/dev/null)" != "$2" ] || return 0
    echo "$test_name: building a Debian root file system (first run only): $archive"
    mkdir -p target/tools
    sources=$(grep -lsE '^(deb |Types:)' /etc/apt/sources.list /etc/apt/sources.list.d/*.list /etc/apt/sources.list.d/*.sources) || true
    # shellcheck disable=SC2086 # a list of files
    if ! timeout --foreground 1800 mmdebstrap --quiet --variant=apt --include="$2" --format=tar \
        "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$archive.new" $sources; then
        rm -f "$archive.new"
        skip "cannot download the Debian packages for a root file system, see above"
    fi
    mv "$archive.new" "$archive"
    echo "$2" >"$archive.packages"
}

# isolate SECONDS ARGUMENT...: runs this script again in new namespaces, with `inside` before the arguments, and exits
isolate() {
    ls target/deb/*.deb >/dev/null
    top=$(findmnt -n -t cgroup2 -o TARGET | head -n 1)
    export cgroups="$top/gemel-try-$$"
    mkdir -p "$place"
    needed='mount -t tmpfs tmpfs "$0" && cd "$0" && mkdir low up work all &&
        mount -t overlay overlay -o lowerdir=low,upperdir=up,workdir=work all &&
        ip link add lan type bridge && ip link add one type veth peer name other'
    if [ -z "$top" ] || ! unshare -mpfnC sh -c "$needed" "$place" 2>/dev/null || ! mkdir "$cgroups" 2>/dev/null; then
        skip "the test machines need root, namespaces, overlays and control groups"
    fi
    trap remove_cgroups EXIT
    trap 'exit 1' INT TERM HUP
    seconds=$1
    shift
    timeout --foreground -k 5 "$seconds" unshare -mpfn --mount-proc --kill-child "scripts/$test_name.sh" inside "$@"
    exit
}

# The machines' processes end with the first process of their namespace. Their control groups can be removed after that.
remove_cgroups() {
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        find "$cgroups" -depth -type d -exec rmdir {} + 2>/dev/null && break
        sleep 1
    done
}

# start_network ROOT: unpacks the machines' files, and creates two switches. The test itself is 192.0.2.9.
start_network() {
    mount -t tmpfs tmpfs "$place"
    unpack_root "$1" base
    ip link set lo up
    for switch in lan rooms; do
        # Otherwise a bridge takes the address of a port, and changes it when that machine goes.
        ip link add "$switch" address 02:00:00:00:00:09 type bridge
        ip link set "$switch" up
    done
    ip address add 192.0.2.9/24 dev lan
}

unpack_root() { # unpack_root ROOT FOLDER
    mkdir "$place/$2"
    tar -C "$place/$2" --numeric-owner -xf "target/tools/$1-root.tar"
    # Nothing outside is reachable.
    rm -f "$place/$2/etc/apt/sources.list" "$place/$2"/etc/apt/sources.list.d/* "$place/$2/etc/resolv.conf"
}

# fail REASON: shows the logs and ends the test. HOLD=seconds keeps the machines for that long, for nsenter.
fail() {
    for log in "$place"/*.log; do
        machine=$(basename "$log" .log)
        echo "== $machine"
        tail -n 40 "$log"
        [ ! -e "$place/$machine.pid" ] || on "$machine" journalctl --no-pager -u 'gemel*' | grep -Ev 'session (begins|ends)' | tail -n 40
    done >&2
    echo "$test_name: FAILED: $*" >&2
    sleep "${HOLD:-0}" || true
    exit 1
}

# create NAME: gives a machine its files
create() {
    root=$place/$1
    mkdir "$root" "$place/$1.upper" "$place/$1.work"
    mount -t overlay overlay -o "lowerdir=$place/base,upperdir=$place/$1.upper,workdir=$place/$1.work" "$root"
    mount -t tmpfs -o mode=755 tmpfs "$root/dev"
    mkdir "$root/dev/shm" "$root/dev/pts"
    mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
    for device in null zero full random urandom tty; do
        touch "$root/dev/$device"
        mount --bind "/dev/$device" "$root/dev/$device"
    done
}

# boot NAME NUMBER: starts a machine with the guide's addresses
boot() {
    root=$place/$1
    [ -e "$root" ] || create "$1"
    # Join the control group first, so that it becomes the root of the machine's cgroup namespace.
    sh -c 'echo $$ >"$0/cgroup.procs" && exec unshare -mpfnCui --kill-child sh -euc "$1" "$2"' "$(mktemp -d "$cgroups/$1.XXXXXX")" '
        mount -t proc proc "$0/proc"
        # The machine may change only the network settings of the shared kernel.
        mount --bind "$0/proc/sys/net" "$0/mnt"
        mount --bind "$0/proc/sys" "$0/proc/sys"
        [ ! -e "$0/proc/sysrq-trigger" ] || mount --bind /dev/null "$0/proc/sysrq-trigger"
        mount -o remount,bind,ro "$0/proc/sys"
        mount --move "$0/mnt" "$0/proc/sys/net"
        mount -t sysfs -o ro sysfs "$0/sys"
        mount -t cgroup2 cgroup2 "$0/sys/fs/cgroup"
        mount -t tmpfs -o mode=755 tmpfs "$0/run"
        cd "$0"
        mkdir -p former
        pivot_root . former
        umount -l /former
        exec env -i container=gemel PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd
    ' "$root" </dev/null >"$place/$1.log" 2>&1 &
    echo $! >"$place/$1.pid"
    until_true "$1 has no network of its own" is_apart $!
    connect $! "lan-$1" lan "192.0.2.$2"
    connect $! "rooms-$1" rooms "198.51.100.$2"
}
is_apart() { [ "$(readlink "/proc/$1/ns/net")" != "$(readlink /proc/self/ns/net)" ]; }

# connect PROCESS PORT SWITCH ADDRESS: connects the machine of a process to a port of the switch
connect() {
    ip link add "$2" type veth peer name "$3" address "02:00:00:00:00:0${4##*.}" netns "$1"
    ip link set "$2" master "$3" up
    nsenter -t "$1" -n ip address add "$4/24" dev "$3"
    nsenter -t "$1" -n ip link set "$3" up
}

# power_off NAME...: the network goes first, so that no connection is closed in order
power_off() {
    for machine in "$@"; do printf 'link delete %s\n' "lan-$machine" "rooms-$machine"; done | ip -batch -
    for machine in "$@"; do
        pkill -KILL -P "$(cat "$place/$machine.pid")"
        wait "$(cat "$place/$machine.pid")" 2>/dev/null || true
        rm "$place/$machine.pid"
    done
}

# on NAME COMMAND...: runs a command as root on that machine
on() {
    first=$(pgrep -P "$(cat "$place/$1.pid")")
    shift
    nsenter -t "$first" -m -p -C -u -i env -i HOME=/root LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

# until_true WHAT COMMAND...: retries the command for `wait_seconds`, or a minute
until_true() {
    what=$1
    shift
    deadline=$(($(date +%s) + ${wait_seconds:-60}))
    while [ "$(date +%s)" -lt $deadline ]; do
        ! "$@" >/dev/null 2>&1 || return 0
        sleep 1
    done
    fail "$what: $("$@" 2>&1)"
}

# code_block PAGE MARK: the lines of the manual's code blocks that have this word after their language
code_block() {
    awk -v mark="$2" '/^```/ { is_it = $2 == mark; next } is_it { print; found = 1 } END { exit !found }' "docs/manual/$1.md"
}

# must COMMAND...: ends the test if it fails. Its output is in command.log.
must() { "$@" </dev/null >"$place/command.log" 2>&1 || fail "$*"; }

# field NAME: a text in the JSON on standard input
field() { grep -o "\"$1\":\"[^\"]*" | cut -d '"' -f 4; }
