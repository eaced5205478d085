#!/bin/sh
# Builds the files of a release into target/dist; see deploy/debian/README.md.
# KEY names a GnuPG key that signs them. PROFILE_DIR names a folder of binaries, to package an existing build.
set -eu
cd "$(dirname "$0")/.."

if [ -z "${PROFILE_DIR:-}" ] && [ -n "$(git status --porcelain --untracked-files=no 2>/dev/null)" ]; then
    echo "dist: the sources differ from the commit that the programs would name: commit the changes first" >&2
    exit 1
fi
scripts/prerequisites.sh release
[ -z "${KEY:-}" ] || gpg --list-secret-keys "$KEY" >/dev/null
scripts/deb.sh
[ -n "${PROFILE_DIR:-}" ] || scripts/build-release.sh gemel-csi

version=$(dpkg-deb --field target/deb/gemel_*.deb Version)
out=target/dist
rm -rf $out
mkdir -p $out/apt
cp target/deb/*.deb $out/apt
scripts/apt-repository.sh $out/apt ${KEY:+"$KEY"}
strip -o "$out/gemel-csi_${version}_$(dpkg --print-architecture)" "${PROFILE_DIR:-target/release}/gemel-csi"

# archive FOLDER NAME: a folder of deploy/. A Helm chart is such an archive.
archive() {
    tar -C deploy --sort=name --owner=0 --group=0 --exclude='Dockerfile*' --exclude=__pycache__ --transform "s|^$1|$2|" \
        -czf "$out/$2-$version.tgz" "$1"
}
archive kubernetes gemel-csi
archive ansible gemel-ansible
python3 -B scripts/bill_of_materials.py >"$out/gemel-$version.cdx.json"

cd $out
sha256sum gemel* apt/*.deb >SHA256SUMS
[ -z "${KEY:-}" ] || gpg --local-user "$KEY" --armor --detach-sign SHA256SUMS
ls -lR
