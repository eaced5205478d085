#!/bin/sh
# Runs the udev rules of `gemel initiator` among those of Debian 12 and 13, each under its release's own udevadm. A guest's
# file system must get no link by its label or UUID, and the host's own must.
#
# The releases are unpacked into target/tools/udev. A loop device has the data, and sysfs and multipath are stand-ins.
set -eu
cd "$(dirname "$0")/.."
# shellcheck source=scripts/apt.sh
. scripts/apt.sh
PATH=$PATH:/usr/sbin:/sbin
tools=$PWD/target/tools/udev
packages="base-files dash udev dmsetup lvm2 multipath-tools kpartx mdadm btrfs-progs bcache-tools"
wwid=602676dd9a08551b2fccb4660eec74b5

fetch() { # fetch RELEASE
    [ "$(cat "$tools/$1/packages" 2>/dev/null)" != "$packages" ] || return 0
    echo "try-udev: unpacking Debian $1 into target/tools/udev"
    apt=$tools/apt
    mkdir -p "$apt/lists/partial" "$apt/parts"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} $1 main" >"$apt/list"
    printf '%s "%s";\n' Dir::Etc::SourceList "$apt/list" Dir::Etc::SourceParts "$apt/parts" Dir::State::Lists "$apt/lists" >"$apt/conf"
    export APT_CONFIG="$apt/conf"
    quietly bare_apt update --error-on=any
    # shellcheck disable=SC2086 # a list of packages
    resolve $packages
    # shellcheck disable=SC2086
    unpack "$tools/$1" $resolved
    echo "$packages" >"$tools/$1/packages"
    rm -r "$apt"
}

if [ "${1:-}" != inside ]; then
    [ "$(id -u)" = 0 ] || fail "this needs root, for a loop device"
    for release in bookworm trixie; do
        fetch $release
        unshare -mn scripts/try-udev.sh inside $release
    done
    exit
fi

release=$2 root=$tools/$2
mkdir -p "$root/sys" "$root/proc" "$root/dev" "$root/run" "$root/etc/udev/rules.d"
for folder in sys dev run etc/udev/rules.d; do mount -t tmpfs tmpfs "$root/$folder"; done
mount -t proc proc "$root/proc"
mknod "$root/dev/null" c 1 3
cp crates/platforms/initiator/rules/*.rules "$root/etc/udev/rules.d/"
# All paths are multipath's, and work.
printf '#!/bin/sh\necho DM_MULTIPATH_DEVICE_PATH=1\n' >"$root/run/multipath"
chmod +x "$root/run/multipath"
mount --bind "$root/run/multipath" "$root/sbin/multipath"

truncate -s 8M "$root/run/disk"
quietly mkfs.ext4 -L root "$root/run/disk"
loop=$(losetup --find --show "$root/run/disk")
# A loop device that is detached while it is open ends with its last user.
exec 3<"$loop"
losetup --detach "$loop"
number=$(cat "/sys/block/${loop#/dev/}/dev")

# device PATH SUBSYSTEM ATTRIBUTE=VALUE...: adds a device to sysfs
device() {
    folder=$root/sys/devices/$1
    mkdir -p "$folder/dm" "$root/sys/class/$2"
    ln -sfn "/sys/class/$2" "$folder/subsystem"
    touch "$folder/uevent"
    shift 2
    for attribute in "$@"; do echo "${attribute#*=}" >"$folder/${attribute%%=*}"; done
}

# event PATH PROPERTY=VALUE...: prints the properties that a block device has after an event
event() {
    path=$1 name=${1##*/}
    shift
    rm -rf "$root/run/udev" "$root/dev/disk" "${root:?}/dev/$name"
    mknod "$root/dev/$name" b "${number%:*}" "${number#*:}"
    printf '%s\n' "MAJOR=${number%:*}" "MINOR=${number#*:}" "DEVNAME=$name" "$@" >"$root/sys/devices/$path/uevent"
    SYSTEMD_DEVICE_VERIFY_SYSFS=0 quietly chroot "$root" udevadm test --action=change "/sys/devices/$path"
    printf '%s\n' "$output" | sed -n 's/^ *\([A-Z_]*=\)/\1/p'
}

# check WHAT MARKER LINK PATH PROPERTY=VALUE...: the device is probed unless it is a guest's, and always has the link
check() {
    what="$release: $1" marker=$root/run/gemel-initiator/guests/$2 link=$3
    shift 3
    mkdir -p "${marker%/*}"
    event "$@" | grep -q '^DEVLINKS=.*/by-label/root' || fail "$what of the host has no link by its label"
    touch "$marker"
    check_hidden "$what of a guest" "$link" "$@"
    rm "$marker"
}

check_hidden() { # check_hidden WHAT LINK PATH PROPERTY=VALUE...
    hidden=$1 link=$2
    shift 2
    properties=$(event "$@")
    echo "$properties" | grep -q "^DEVLINKS=.*/dev/$link" || fail "$hidden lacks the link $link: $properties"
    if echo "$properties" | grep -E '^ID_FS_TYPE=ext4|/by-(label|uuid)/' >&2; then
        echo "try-udev: $hidden is probed" >&2
        status=1
    fi
}

status=0
for uuid in mpath-3$wwid gemel-3$wwid; do
    device virtual/block/dm-0 block dm/name=volume "dm/uuid=$uuid" dm/suspended=0
    # The cookie of an activation has the flag for the primary source. The event after a write has none.
    for cookie in DM_COOKIE=4194304 SYNTH_UUID=0; do
        check "the device $uuid ($cookie)" "$uuid" "disk/by-id/dm-uuid-$uuid" virtual/block/dm-0 DEVTYPE=disk $cookie
    done
done

disk=platform/host2/2:0:0:1/block/sda
device platform/host2/2:0:0:1 scsi vendor=GEMEL "wwid=naa.$wwid"
device $disk block
device $disk/sda1 block partition=1
check "a path" naa.$wwid disk/by-id/scsi-3$wwid $disk DEVTYPE=disk ID_BUS=scsi ID_SERIAL=3$wwid
check "a path's partition" naa.$wwid disk/by-id/scsi-3$wwid-part1 $disk/sda1 DEVTYPE=partition ID_BUS=scsi ID_SERIAL=3$wwid

subsystem=virtual/nvme-subsystem/nvme-subsys0
device $subsystem nvme-subsystem subsysnqn=nqn.2026-11.io.gemel:main:host:pve1.nvme.pve
device $subsystem/nvme0n1 block
check_hidden "$release: a namespace" gemel-guest/_namespaces/nvme0n1 $subsystem/nvme0n1 DEVTYPE=disk

[ $status != 0 ] || echo "try-udev: Debian $release probes no disk of a guest"
exit $status
