#!/bin/sh
# Installs the packages of `make deb` in a disposable copy of this system, and checks the behaviour described in
# deploy/debian/README.md. The copy is an overlay in a private mount namespace, so this needs root.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/skip.sh
. scripts/skip.sh

if [ "${1:-}" != inside ]; then
    ls target/deb/*.deb >/dev/null
    # shellcheck disable=SC2016 # expanded there
    needed='mount -t tmpfs tmpfs "$0" && cd "$0" && mkdir up work all &&
        mount -t overlay overlay -o lowerdir=/,upperdir=up,workdir=work all'
    mkdir -p target/deb-check
    if ! unshare -m sh -c "$needed" "$PWD/target/deb-check" 2>/dev/null; then
        skip "copying this system needs root and overlayfs"
    fi
    exec unshare -m "$0" inside
fi

place=$PWD/target/deb-check
mkdir -p "$place"
mount -t tmpfs tmpfs "$place"
mkdir "$place/upper" "$place/work" "$place/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$place/upper,workdir=$place/work" "$place/root"
mount -t proc proc "$place/root/proc"
mkdir -p "$place/root/opt/deb"
cp target/deb/*.deb "$place/root/opt/deb/"
mv "$place"/root/opt/deb/gemel-proxmox_* "$place/root/opt/plugin.deb"
cp -R tests/support/proxmox "$place/root/opt/stand-in"
exec chroot "$place/root" sh -eu <<'END'
fail() { echo "check-deb: $*" >&2; exit 1; }
is_enabled() { [ -L "/etc/systemd/system/multi-user.target.wants/$1" ]; }
units=/usr/lib/systemd/system

dpkg-deb --field /opt/deb/gemel_*.deb Depends | grep -qw smartmontools || fail "a node gets no smartctl"
dpkg -i --ignore-depends=smartmontools /opt/deb/*.deb >/dev/null
for program in gemel gemeld gemel-witness; do "$program" --version >/dev/null || fail "$program does not run"; done
for unit in gemeld.service gemel-witness.service; do
    is_enabled "$unit" || fail "$unit is not enabled"
    grep -q ConditionPathExists=/etc/gemel/ "$units/$unit" || fail "$unit does not require its configuration file"
    ! command -v systemd-analyze >/dev/null || {
        systemd-analyze verify "$units/$unit" || fail "$unit is invalid"
        # In tenths, from 0 (nothing allowed) to 100.
        exposure=$(systemd-analyze security --offline=true --threshold=40 "$units/$unit") || fail "$unit is too exposed: $exposure"
        echo "$exposure" | tail -n 1
    }
done

# The packages include manual pages and completions, although this system may exclude documentation.
for file in man/man1/gemel-volume-create.1.gz man/man8/gemeld.8.gz bash-completion/completions/gemel \
    doc/gemel-tools/runbook.md doc/gemel-tools/manual/runbook.md \
    doc/gemel/examples/floating.conf doc/gemel/examples/grafana/gemel.json; do
    dpkg -L gemel gemel-tools | grep -q "^/usr/share/$file$" || fail "$file is missing"
done

# Debian has no Proxmox packages, so the plugin is loaded with the stand-in of the tests.
dpkg -i --ignore-depends=libpve-storage-perl,open-iscsi /opt/plugin.deb >/dev/null
perl -T -I/opt/stand-in -MPVE::Storage::Custom::GemelPlugin -e 1 || fail "the Proxmox plugin does not load"
dpkg -P gemel-proxmox >/dev/null
[ ! -e /usr/share/perl5/PVE/Storage/Custom ] || fail "the Proxmox plugin is left behind"
! command -v systemd-analyze >/dev/null || systemd-analyze verify "$units/gemel-repair.timer" gemel-attach@data.service ||
    fail "the units for hosts are invalid"

# The example is a valid configuration, and an invalid one is rejected with its line number.
said=$(gemeld --config /usr/share/doc/gemel/examples/gemeld.toml 2>&1) && fail "a node without disks starts"
echo "$said" | grep -q 'gemeld format' || fail "the example gemeld.toml is not accepted: $said"
echo 'nonsense = 1' >/tmp/wrong.toml
said=$(gemeld --config /tmp/wrong.toml 2>&1) && fail "an invalid configuration is accepted"
echo "$said" | grep -q 'line 1' || fail "the error lacks the line number: $said"

# The administrator's changes are preserved.
echo mine >/etc/gemel/gemeld.toml
rm /etc/systemd/system/multi-user.target.wants/gemeld.service
dpkg -i --ignore-depends=smartmontools /opt/deb/*.deb >/dev/null
! is_enabled gemeld.service || fail "an upgrade enables a disabled unit"
dpkg -r gemel gemel-witness >/dev/null
dpkg -P gemel gemel-witness gemel-tools >/dev/null
[ "$(cat /etc/gemel/gemeld.toml)" = mine ] || fail "the configuration is gone"
! ls /etc/systemd/system/*gemel* >/dev/null 2>&1 || fail "units are left behind"
! is_enabled gemel-witness.service || fail "a removed unit is still enabled"
echo "check-deb: the packages install, upgrade and uninstall correctly"
END
