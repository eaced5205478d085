#!/bin/sh
# Makes a folder of packages a flat apt repository, and signs it if a GnuPG key is named.
set -eu
cd "${1:?usage: apt-repository.sh FOLDER [KEY]}"
[ -z "${2:-}" ] || gpg --list-secret-keys "$2" >/dev/null

rm -f Release InRelease gemel.asc
apt-ftparchive packages . >Packages
apt-ftparchive -o APT::FTPArchive::Release::Origin=gemel release . >.Release
mv .Release Release
[ -n "${2:-}" ] || exit 0
gpg --local-user "$2" --clearsign --output InRelease Release
gpg --armor --export "$2" >gemel.asc
