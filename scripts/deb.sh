#!/bin/sh
# Builds the Debian packages into target/deb from the release binaries; see deploy/debian/README.md.
# PROFILE_DIR names another folder of binaries, to package an existing build. COMPRESSION=none saves minutes in tests.
set -eu
cd "$(dirname "$0")/.."

for tool in dpkg-deb readelf strip; do
    command -v "$tool" >/dev/null || { echo "deb: $tool is missing: install dpkg and binutils" >&2; exit 1; }
done
binaries=${PROFILE_DIR:-target/release}
[ -n "${PROFILE_DIR:-}" ] || scripts/build-release.sh

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
architecture=$(dpkg --print-architecture)
out=target/deb
rm -rf "$out"
mkdir -p "$out"

# start PACKAGE: begins an empty package
start() {
    package=$1
    root=$out/$package
    mkdir -p "$root/DEBIAN" "$root/usr/share/doc/$package/examples"
    install -m 644 LICENSE "$root/usr/share/doc/$package/copyright"
    # The console and the setup pages are built from one crate, which contains uPlot.
    install -m 644 crates/management/console/assets/uplot/LICENSE "$root/usr/share/doc/$package/copyright.uplot"
    install -m 644 CHANGELOG.md "$root/usr/share/doc/$package/CHANGELOG.md"
}

# program NAME: installs a program into /usr/bin, without its debug information
program() {
    mkdir -p "$root/usr/bin"
    strip -o "$root/usr/bin/$1" "$binaries/$1"
    chmod 755 "$root/usr/bin/$1"
    libc=$(readelf -V "$binaries/$1" | grep -o 'GLIBC_[0-9.]*' | sort -Vu | tail -n 1 | sed 's/GLIBC_//')
}

# manual SECTION FILE...: installs manual pages
manual() {
    section=$1
    shift
    mkdir -p "$root/usr/share/man/man$section"
    for page in "$@"; do
        gzip -9n <"$page" >"$root/usr/share/man/man$section/$(basename "$page").gz"
    done
}

# completion FOLDER NAME SHELL: installs shell completions
completion() {
    mkdir -p "$root/usr/share/$1"
    "$binaries/gemel" completions "$3" >"$root/usr/share/$1/$2"
    chmod 644 "$root/usr/share/$1/$2"
}

# service UNIT CONFIGURATION ON_UPGRADE: installs a unit that starts only if its configuration exists
service() {
    mkdir -p "$root/usr/lib/systemd/system"
    sed "s|^\[Service\]|ConditionPathExists=/etc/gemel/$2\n\n&|" "deploy/$1" >"$root/usr/lib/systemd/system/$1"
    chmod 644 "$root/usr/lib/systemd/system/$1"
    install -D -m 644 deploy/gemel.sysusers "$root/usr/lib/sysusers.d/$package.conf"
    install -m 644 "deploy/$2" "$root/usr/share/doc/$package/examples/$2"
    for script in postinst prerm postrm; do
        sed -e "s/@PACKAGE@/$package/g" -e "s/@UNIT@/$1/g" -e "s/@ON_UPGRADE@/$3/g" "deploy/debian/$script" >"$root/DEBIAN/$script"
        chmod 755 "$root/DEBIAN/$script"
    done
}

# relations DEPENDENCIES: those of a package with a program
relations() {
    printf '%s\n' "Depends: libc6 (>= $libc), libgcc-s1$1" "Recommends: qemu-utils, xz-utils, zstd"
}

# finish RELATIONS SUMMARY DESCRIPTION [ARCHITECTURE]
finish() {
    cat >"$root/DEBIAN/control" <<END
Package: $package
Version: $version
Architecture: ${4:-$architecture}
Maintainer: gemel maintainers <maintainers@gemel.invalid>
Section: admin
Priority: optional
$1
Installed-Size: $(du -sk --exclude=DEBIAN "$root" | cut -f 1)
Description: $2
 $3
END
    dpkg-deb --root-owner-group "-Z${COMPRESSION:-xz}" --build "$root" "$out/${package}_${version}_${4:-$architecture}.deb" >/dev/null
    rm -rf "$root"
}

with_tools=", init-system-helpers, systemd | systemd-standalone-sysusers | systemd-sysusers, gemel-tools (= $version)"

start gemel-tools
program gemel
"$binaries/gemel" man "$out/man"
manual 1 "$out"/man/*.1
rm -rf "$out/man"
completion bash-completion/completions gemel bash
completion zsh/vendor-completions _gemel zsh
completion fish/vendor_completions.d gemel.fish fish
# The runbook and the manual must be available on the machine during an incident.
for file in docs/*.md docs/*/*.md; do
    install -D -m 644 "$file" "$root/usr/share/doc/$package/${file#docs/}"
done
# The installed manual has no docs folder around it, so the links between it and the changelog are one level shorter.
sed -i 's|](\.\./\.\./CHANGELOG|](../CHANGELOG|g' "$root/usr/share/doc/$package"/*/*.md
sed -i 's|](docs/|](|g' "$root/usr/share/doc/$package/CHANGELOG.md"
# Alerts name this path, which every release has.
ln -s manual/runbook.md "$root/usr/share/doc/$package/runbook.md"
install -D -m 644 -t "$root/usr/lib/systemd/system" deploy/gemel-attach@.service deploy/gemel-repair.*
install -D -m 644 -t "$root/usr/lib/udev/rules.d" deploy/90-gemel-attach.rules
finish "$(relations "")" "command-line tool for the gemel storage array" \
    "Administers a gemel cluster, and runs a demo cluster on one machine."

start gemel
program gemeld
"$binaries/gemeld" man >"$out/gemeld.8"
manual 8 "$out/gemeld.8"
rm "$out/gemeld.8"
service gemeld.service gemeld.toml leave
for file in floating.conf prometheus/rules.yml prometheus/scrape.yml grafana/gemel.json zabbix/gemel.yaml; do
    install -D -m 644 "deploy/$file" "$root/usr/share/doc/$package/examples/$file"
done
finish "$(relations "$with_tools, smartmontools")" "storage node of a gemel array" \
    "Two nodes and a witness form one iSCSI array that survives the loss of either room."

start gemel-witness
program gemel-witness
"$binaries/gemel-witness" --man >"$out/gemel-witness.8"
manual 8 "$out/gemel-witness.8"
rm "$out/gemel-witness.8"
service gemel-witness.service witness.toml try-restart
finish "$(relations "$with_tools")" "quorum witness of a gemel array" \
    "Provides the third vote. Runs on a small machine in a third room and stores no volume data."

start gemel-proxmox
rm "$root/usr/share/doc/$package/copyright.uplot"
(cd deploy/proxmox && find PVE -name '*.pm') | while read -r file; do
    install -D -m 644 "deploy/proxmox/$file" "$root/usr/share/perl5/$file"
done
# Proxmox then restarts the services that load storage plugins.
echo 'activate-noawait pve-api-updates' >"$root/DEBIAN/triggers"
finish "Depends: gemel-tools (= $version), libpve-storage-perl (>= 8.0), libjson-perl, multipath-tools, open-iscsi" \
    "Proxmox VE storage plugin for a gemel array" "Makes each virtual disk a mirrored thin volume, with snapshots and linked clones." all

ls -l "$out"
