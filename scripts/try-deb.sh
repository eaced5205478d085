#!/bin/sh
# Follows steps 1 to 3 of docs/manual/guide.md, with the packages of `make deb`, on clean machines that have the guide's
# addresses: two servers, the witness and a workstation. The commands are read from the guide, systemd starts the
# services from their units, and a host reads the volume. Each machine is a Debian root file system in its own
# namespaces, on a private network, and is removed afterwards. Needs root and takes a minute, or three on the first run.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/machines.sh
. scripts/machines.sh

if [ "${1:-}" != inside ]; then
    debian_root clean systemd,smartmontools
    isolate 240
fi
start_network clean
cp target/deb/*.deb "$place/base/opt/"

# install_on NAME: installs the packages once the machine has booted
install_on() {
    until_true "$1 does not boot" on "$1" systemctl is-active multi-user.target
    case $1 in
    admin) packages='apt install ./gemel-tools_*.deb' ;;
    w) packages=$(grep '^apt install .*gemel-witness_' docs/manual/guide.md) ;;
    *) packages=$(grep '^apt install .*gemel_' docs/manual/guide.md) ;;
    esac
    on "$1" sh -c "cd /opt && $packages" >"$place/$1.log" 2>&1 || fail "the packages do not install"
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
    # In place of the link, the password is read from standard input.
    "gemel user add"*) command="echo '$password' | ${command% --link}" ;;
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

password='correct horse battery'
# Without CAP_SYS_RESOURCE, limits cannot be raised above those of the outer machine.
limits=--core
[ $((0x$(sed -n 's/^CapEff:.//p' /proc/self/status) >> 24 & 1)) = 0 ] || limits='--core --nofile --memlock'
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

# The guide's commands, each on one line after the machine of its prompt.
sed -n -e '/^## 4\./q' -e ':join' -e '/\\$/{N;s/\\\n *//;b join' -e '}' -e 's/^\([a-z]*\)\$ /\1 /p' docs/manual/guide.md >"$place/guide"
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
    until_true "the host does not find its volume at $address" reads kvm1 "$address"
    ! reads kvm2 "$address" >/dev/null || fail "a host that was not allowed finds the volume"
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
until_true "the other room does not serve" reads kvm1 192.0.2.2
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
