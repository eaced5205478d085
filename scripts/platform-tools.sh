#!/bin/sh
# Prepares what the long tests of the Proxmox plugin and the CSI driver need, under target/tools/platforms. Installs nothing.
#
#   host/        files for the emulated Linux host: Perl, LVM, XFS and socat
#   kubelet/     the same with the kubelet, containerd and runc
#   kubernetes/  the control plane, kubectl and Helm, from conda-forge. Without micromamba, this and kubelet/ are left out.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/apt.sh
. scripts/apt.sh
tools=$PWD/target/tools/platforms
! cmp -s scripts/platform-tools.sh "$tools/built-by" || exit 0
echo "platform-tools: downloading programs into target/tools/platforms"
rm -rf "$tools"
mkdir -p "$tools/host/usr/sbin" "$tools/host/usr/lib" "$tools/host/usr/share" "$tools/host/etc/lvm"
packages="lvm2 xfsprogs socat containerd runc"
# shellcheck disable=SC2086 # a list of packages
unpack_with_dependencies "$tools/debian" "$(echo $packages | tr ' ' '|')" $packages

# add FOLDER PROGRAM...: copies programs, with their libraries, into a host's files.
add() {
    into=$1
    shift
    cp -L "$@" "$into/usr/sbin/"
    LD_LIBRARY_PATH=$(find "$tools/debian" -type d -name '*-linux-gnu' | paste -s -d :) ldd "$@" 2>/dev/null |
        sed -n 's/.*=> \(\/[^ ]*\) (.*/\1/p' | sort -u | xargs -r cp -L -t "$into/usr/lib"
}
unpacked() { # unpacked PROGRAM...
    for program in "$@"; do find "$tools/debian" -path "*bin/$program" | head -n 1; done
}

# shellcheck disable=SC2046 # lists of files
add "$tools/host" /usr/bin/perl /usr/bin/mount /usr/bin/umount /sbin/losetup $(unpacked lvm mkfs.xfs xfs_growfs socat)
ln -s lvm "$tools/host/usr/sbin/lvmconfig"
cp "$tools/debian/etc/lvm/lvm.conf" "$tools/host/etc/lvm/"
cp /etc/mke2fs.conf "$tools/host/etc/"
install -D -m 644 "$(find "$tools/debian" -name 69-lvm.rules)" "$tools/host/usr/lib/udev/rules.d/69-lvm.rules"
cp -R --parents /usr/lib/*/perl-base /usr/lib/*/perl /usr/share/perl /usr/share/perl5/JSON* "$tools/host"

if command -v micromamba >/dev/null 2>&1; then
    quietly micromamba create --yes --prefix "$tools/kubernetes" --channel conda-forge \
        etcd kubernetes-server kubernetes-node kubernetes-client kubernetes-helm
    cp -R "$tools/host" "$tools/kubelet"
    # shellcheck disable=SC2046
    add "$tools/kubelet" "$tools/kubernetes/bin/kubelet" $(unpacked containerd containerd-shim-runc-v2 ctr runc)
fi
rm -r "$tools/debian"
cp scripts/platform-tools.sh "$tools/built-by"
