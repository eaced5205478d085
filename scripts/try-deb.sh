#!/bin/sh
# Follows docs/manual/install.md exactly, with the packages of `make deb`, on clean machines that have the guide's
# addresses: two servers, the witness and a workstation. The commands are read from the guide, systemd starts the
# services from their units, and a host reads the volume. Each machine is a Debian root file system in its own
# namespaces, on a private network, and is removed afterwards. Needs root and takes a minute, or three on the first run.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/skip.sh
. scripts/skip.sh
base=target/tools/clean-root.tar
place=$PWD/target/deb-try

if [ "${1:-}" != inside ]; then
    ls target/deb/*.deb >/dev/null
    scripts/prerequisites.sh deb
    top=$(findmnt -n -t cgroup2 -o TARGET | head -n 1)
    cgroups=$top/gemel-try-$$
    mkdir -p "$place"
    # shellcheck disable=SC2016 # expanded there
    needed='mount -t tmpfs tmpfs "$0" && cd "$0" && mkdir low up work all &&
        mount -t overlay overlay -o lowerdir=low,upperdir=up,workdir=work all &&
        ip link add lan type bridge && ip link add one type veth peer name other'
    if [ -z "$top" ] || ! unshare -mpfnC sh -c "$needed" "$place" 2>/dev/null || ! mkdir "$cgroups" 2>/dev/null; then
        skip "the test machines need root, namespaces, overlays and control groups"
    fi
    # The machines' processes end with the first process of their namespace. Their control groups can be removed after
    # that.
    clean() {
        for _ in 1 2 3 4 5 6 7 8 9 10; do
            find "$cgroups" -depth -type d -exec rmdir {} + 2>/dev/null && break
            sleep 1
        done
        rm -rf "$place" "$base.new"
    }
    trap clean EXIT
    trap 'exit 1' INT TERM HUP
    if [ ! -e "$base" ]; then
        echo "try-deb: building a clean Debian root file system (first run only): $base"
        mkdir -p "$(dirname "$base")"
        sources=$(grep -lsE '^(deb |Types:)' /etc/apt/sources.list /etc/apt/sources.list.d/*.list /etc/apt/sources.list.d/*.sources) || true
        # shellcheck disable=SC2086 # a list of files
        if ! timeout --foreground 900 mmdebstrap --quiet --variant=apt --include=systemd --format=tar \
            "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" "$base.new" $sources; then
            skip "cannot download the Debian packages for a clean root file system, see above"
        fi
        mv "$base.new" "$base"
    fi
    timeout --foreground -k 5 240 unshare -mpfn --mount-proc --kill-child "$0" inside "$cgroups"
    exit
fi

fail() {
    echo "try-deb: $*" >&2
    for log in "$place"/*.log; do
        cat "$log" >&2
        machine=$(basename "$log" .log)
        on "$machine" journalctl --no-pager -u 'gemel*' | grep -Ev 'session (begins|ends)' | tail -n 40 >&2
    done
    exit 1
}

# boot NAME NUMBER: starts a machine with the guide's addresses
boot() {
    root=$place/$1
    mkdir "$root" "$place/$1.upper" "$place/$1.work" "$cgroups/$1"
    mount -t overlay overlay -o "lowerdir=$place/base,upperdir=$place/$1.upper,workdir=$place/$1.work" "$root"
    mount -t tmpfs -o mode=755 tmpfs "$root/dev"
    mkdir "$root/dev/shm" "$root/dev/pts"
    mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
    ln -s pts/ptmx "$root/dev/ptmx"
    for device in null zero full random urandom tty; do
        touch "$root/dev/$device"
        mount --bind "/dev/$device" "$root/dev/$device"
    done
    cp target/deb/*.deb "$root/opt/"
    # Join the control group first, so that it becomes the root of the machine's cgroup namespace.
    sh -c 'echo $$ >"$0/cgroup.procs" && exec unshare -mpfnCui --kill-child sh -euc "$1" "$2"' "$cgroups/$1" '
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
    ip link add "$2" type veth peer name "$3" netns "$1"
    ip link set "$2" master "$3" up
    nsenter -t "$1" -n ip address add "$4/24" dev "$3"
    nsenter -t "$1" -n ip link set "$3" up
}

# install_on NAME: installs the packages once the machine has booted
install_on() {
    until_true "$1 does not boot" on "$1" systemctl is-active multi-user.target
    case $1 in
    admin) packages='apt install ./gemel-tools_*.deb' ;;
    w) packages=$(grep '^apt install .*gemel-witness_' docs/manual/install.md) ;;
    *) packages=$(grep '^apt install .*gemel_' docs/manual/install.md) ;;
    esac
    on "$1" sh -c "cd /opt && $packages" >"$place/$1.log" 2>&1 || fail "the packages do not install"
}

# on NAME COMMAND...: runs a command as root on that machine
on() {
    first=$(pgrep -P "$(cat "$place/$1.pid")")
    shift
    nsenter -t "$first" -m -p -C -u -i env -i HOME=/root LC_ALL=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

# until_true WHAT COMMAND...: retries the command for up to a minute
until_true() {
    what=$1
    shift
    for _ in $(seq 60); do
        ! "$@" >/dev/null 2>&1 || return 0
        sleep 1
    done
    fail "$what: $("$@" 2>&1)"
}

# follow MACHINE COMMAND: runs a command from the guide; the output goes to the machine's log and to `said`
follow() {
    machine=$1
    command=$(echo "$2" | sed -e "s/gemel-join-1-TOKEN-FOR-B/$token_b/" -e "s/gemel-join-1-TOKEN-FOR-W/$token_w/")
    # The disks of these machines are files.
    for disk in $(echo "$command" | grep -o '/dev/disk/by-id/[^ ]*'); do
        on "$machine" sh -euc 'install -d -m 700 /var/lib/gemel; mkdir -p "${1%/*}"
            truncate -s 256M "/var/lib/gemel/${1##*/}"; ln -s "/var/lib/gemel/${1##*/}" "$1"' sh "$disk"
    done
    case "$command" in
    "gemel cluster show") until_true "the cluster does not become healthy" on a gemel status ;;
    # Without a terminal, the password is read from standard input.
    "gemel user add"*) command="echo '$password' | $command" ;;
    esac
    echo "$machine# $command"
    on "$machine" sh -c "cd && $command" >"$place/said" 2>&1 || { cat "$place/said" >&2; fail "the command failed"; }
    cat "$place/said" >>"$place/$machine.log"
    case "$command" in
    "gemel cluster init"*)
        tokens=$(grep -o 'gemel-join-1-[^ ]*' "$place/said")
        token_b=$(echo "$tokens" | sed -n 1p)
        token_w=$(echo "$tokens" | sed -n 2p)
        # The guide tells the administrator to copy this file to the workstation.
        on a cat /etc/gemel/admin.pem >"$place/admin/root/admin.pem"
        ;;
    "systemctl enable --now "*)
        unit=${command##* }
        process=$(on "$machine" systemctl show -P MainPID "$unit")
        user=$(on "$machine" stat -c %U "/proc/$process")
        [ "$user" = gemel ] || fail "$unit runs as $user"
        [ "$unit" = gemeld ] || return 0
        until_true "$machine is not responding" on "$machine" gemel cluster show
        until_true "its log is not in the journal" on "$machine" sh -c 'journalctl -u gemeld | grep "gemeld.*is ready"'
        # shellcheck disable=SC2086 # a list of options
        for limit in $(on "$machine" prlimit -p "$process" $limits --noheadings --raw -o RESOURCE,HARD | sed 's/ /=/; s/unlimited/infinity/'); do
            grep -qx "Limit$limit" deploy/gemeld.service || fail "its unit does not set Limit$limit"
        done
        ;;
    esac
}

cgroups=$2
password='correct horse battery'
# Without CAP_SYS_RESOURCE, limits cannot be raised above those of the outer machine.
limits=--core
[ $((0x$(sed -n 's/^CapEff:.//p' /proc/self/status) >> 24 & 1)) = 0 ] || limits='--core --nofile --memlock'
mount -t tmpfs tmpfs "$place"
mkdir "$place/base"
tar -C "$place/base" -xf "$base"
ip link set lo up
for switch in lan rooms; do
    ip link add "$switch" type bridge
    ip link set "$switch" up
done
# The host that uses the volume.
ip address add 192.0.2.9/24 dev lan
# The site's mail server. All machines resolve its name and trust its certificate.
mkdir -p "$place/base/etc/ssl/certs"
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=mail.example.org -addext subjectAltName=DNS:mail.example.org \
    -addext basicConstraints=critical,CA:FALSE -keyout "$place/mail.key" -out "$place/mail.crt" 2>/dev/null
cp "$place/mail.crt" "$place/base/etc/ssl/certs/ca-certificates.crt"
echo "192.0.2.9 mail.example.org" >>"$place/base/etc/hosts"
/usr/bin/python3 -um aiosmtpd -n -l 192.0.2.9:587 --tlscert "$place/mail.crt" --tlskey "$place/mail.key" >"$place/mails" &
boot a 1
boot b 2
boot w 3
boot admin 4
for machine in a b w admin; do install_on "$machine"; done
echo "try-deb: the packages are installed on four machines"

# The guide's code blocks that are marked with a machine name.
awk '/^```/ { machine = $1 == "```sh" ? $2 : ""; next } machine { print machine, $0 }' docs/manual/install.md >"$place/guide"
token_b='' token_w=''
while read -r machine command; do
    follow "$machine" "$command" </dev/null
done <"$place/guide"
grep -q '^To: staff@example.org' "$place/mails" || fail "the alert has not arrived"

# Replace a lost machine with a new one, as the guide describes.
kill -KILL "$(cat "$place/b.pid")"
boot new 2
install_on new
sed -n '/^## When a machine is lost/,/^## What/p' docs/manual/install.md >"$place/lost"
ask_token=$(grep '^gemel ' "$place/lost")
accept=$(grep -o 'left, `gemel [^`]*' "$place/lost" | cut -d '`' -f 2)
until_true "b is not reported as missing" on a sh -c "$ask_token"
follow a "$ask_token"
token_b=$(grep -o 'gemel-join-1-[^ ]*' "$place/said")
grep '^b ' "$place/guide" >"$place/again"
# The new node's service finishes starting only after the node is accepted.
until_true "b is not replaced" on a sh -c "$accept" &
while read -r _ command; do
    follow new "$command" </dev/null
done <"$place/again"

is_mirrored() { on a gemel --json volume show vmstore | grep -q '"state":"in-sync"'; }
until_true "the volume is not mirrored" is_mirrored
on a gemel status
# The volume is reachable on both paths, and only by the allowed host.
target=$(on a gemel --json volume show vmstore | grep -o '"target":"[^"]*"' | cut -d '"' -f 4)
reads() {
    answer=$(iscsi-inq -i "iqn.1993-08.org.debian:01:$1" "iscsi://$2/$target/0" 2>&1) || true
    case $answer in *Vendor:GEMEL*) ;; *) echo "$answer" && return 1 ;; esac
}
for address in 192.0.2.1 192.0.2.2; do
    until_true "the host does not find its volume at $address" reads host1 "$address"
    ! reads host2 "$address" >/dev/null || fail "a host that was not allowed finds the volume"
    # A browser that trusts the consoles' authority.
    page=$(curl -sSL --cacert "$place/a/var/lib/gemel/console-ca.crt" -b '' -d name=anne --data-urlencode "password=$password" \
        "https://$address:3262/login") || true
    case $page in *'Is my data safe?'*) ;; *) fail "anne can't sign in at $address: $page" ;; esac
done

# docs/manual/power.md: node a hands over and exits, the after_stop command runs as root, and systemd restarts the node,
# which waits for power. The UPS is simulated by a file.
ups() { printf 'VAR ups ups.status "%s"\nERR VAR-NOT-SUPPORTED\nERR VAR-NOT-SUPPORTED\n' "$1" >"$place/a/ups"; }
ups OL
on a systemd-socket-activate --accept --inetd -l 192.0.2.9:3493 cat /ups - >/dev/null 2>&1 &
cat >>"$place/a/etc/gemel/gemeld.toml" <<'END'

[ups]
name = "ups@192.0.2.9"
poll_s = 1
resume_after_s = 1
after_stop = ["sh", "-c", "id -un >>/switched-off"]
END
on a systemctl restart gemeld
until_true "the volume is not mirrored again" is_mirrored
ups 'OB LB'
until_true "a does not wait for power" on a sh -c 'journalctl -u gemeld | grep "waiting for power"'
until_true "the other room does not serve" reads host1 192.0.2.2
# Longer than systemd's restart delay.
sleep 5
ups OL
until_true "a does not start again" on a systemctl is-active gemeld
restarts=$(on a systemctl show -P NRestarts gemeld)
[ "$restarts" = 1 ] || fail "without power a was started $restarts times"

for machine in a new w; do
    unit=gemeld
    [ "$machine" != w ] || unit=gemel-witness
    on "$machine" systemctl stop "$unit"
    result=$(on "$machine" systemctl show -P Result "$unit")
    [ "$result" = success ] || fail "$unit of $machine does not stop cleanly: $result"
done
[ "$(on a cat /switched-off)" = root ] || fail "ups.after_stop was not run once, by root"
echo "try-deb: the guide works, from clean machines to a mirrored volume in use by a host"
