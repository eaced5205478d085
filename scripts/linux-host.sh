#!/bin/sh
# A small Linux host in a virtual machine, for tests with a real initiator: Debian's kernel, open-iscsi, udev,
# multipath-tools, nvme-cli and nbd-client, entirely in memory. It does not use this machine's kernel, and installs nothing.
#
# Usage: linux-host.sh prepare    builds it under target/tools/linux-host, once; downloads about 130 MB
#        linux-host.sh [run [PROGRAM...]]
#                                 starts it with a shell on standard input and output, with these programs, and with the
#                                 files under the folder FILES; kernel messages go to the file that CONSOLE names; port
#                                 FORWARD of 127.0.0.1 leads to its 3260; LINK=OWN:OTHER adds a card that two UDP ports of
#                                 127.0.0.1 connect to another such host
#        linux-host.sh qemu OPTION...
#                                 starts another machine with the same emulator
#
# The host can reach only this machine's 127.0.0.0/8, through its network card. It prints "ready" when it has booted.
set -eu
cd "$(dirname "$0")/.."
tools=$PWD/target/tools/linux-host

qemu() {
    # KVM can run an arbitrary kernel only with hardware virtualization.
    # Programs run slower where they find vector instructions that have to be emulated.
    accelerator=tcg processor=Westmere
    ! grep -q -w -e vmx -e svm /proc/cpuinfo || ! [ -w /dev/kvm ] || accelerator=kvm processor=max
    PATH=$tools/qemu/usr/bin:$PATH
    LD_LIBRARY_PATH=$(echo "$tools"/qemu/usr/lib/*-linux-gnu)
    export PATH LD_LIBRARY_PATH
    exec qemu-system-x86_64 -accel "$accelerator" -cpu "$processor" -nodefaults -display none -no-reboot \
        -L "$tools/qemu/usr/share/qemu" -L "$tools/qemu/usr/share/seabios" "$@"
}

if [ "${1:-}" = qemu ]; then
    "$@"
elif [ "${1:-run}" = run ]; then
    initrd=$tools/initrd memory=512
    if [ $# -gt 1 ]; then
        shift
        # The kernel unpacks concatenated archives.
        added=$(mktemp -d) memory=1536
        mkdir -p "$added/usr/bin" "$added/usr/lib"
        [ -z "${FILES:-}" ] || { cp -R "$FILES/." "$added" && memory=3072; }
        cp "$@" "$added/usr/bin"
        ldd "$@" | sed -n 's/.*=> \(\/[^ ]*\) (.*/\1/p' | sort -u | xargs cp -L -t "$added/usr/lib"
        (cd "$added" && { cat "$initrd" && find . -mindepth 1 ! -path ./initrd | cpio --quiet -o -H newc -R 0:0; } >initrd)
        exec 3<"$added/initrd"
        rm -r "$added"
        initrd=/dev/fd/3
    fi
    set --
    [ -z "${LINK:-}" ] || set -- -netdev "socket,id=link,localaddr=127.0.0.1:${LINK%:*},udp=127.0.0.1:${LINK#*:}" \
        -device virtio-net-pci,netdev=link,romfile=
    qemu -m "$memory" \
        -kernel "$tools/vmlinuz" -initrd "$initrd" -append "console=ttyS0 panic=-1 mitigations=off quiet" \
        -serial "file:${CONSOLE:-/dev/null}" -serial stdio \
        -netdev "user,id=net${FORWARD:+,hostfwd=tcp:${FORWARD_ADDRESS:-127.0.0.1}:$FORWARD-10.0.2.15:3260}" \
        -device virtio-net-pci,netdev=net,romfile= "$@"
fi

# shellcheck source=scripts/apt.sh
. scripts/apt.sh
trap '[ $? = 0 ] || echo "linux-host.sh: the Linux host was not built" >&2' EXIT

# The host gets this machine's own programs. Those in /usr/local would not be on its PATH.
own=
for program in udevadm multipath multipathd mpathpersist dmsetup mkfs.ext4 e2fsck resize2fs fstrim sg_persist sg_inq sg_vpd sg_xcopy; do
    path=$(PATH=/usr/sbin:/usr/bin:/sbin:/bin command -v "$program") || fail "$program is missing: run scripts/prerequisites.sh test"
    own="$own $path"
done
PATH=$PATH:/usr/sbin:/sbin

rm -rf "$tools"
mkdir -p "$tools/root"
cd "$tools"

# QEMU finds its modules and firmware beside its program, so none of them may come from an installed QEMU.
unpack_with_dependencies qemu 'qemu-.*|seabios' qemu-system-x86
quietly env LD_LIBRARY_PATH="$(echo "$PWD"/qemu/usr/lib/*-linux-gnu)" qemu/usr/bin/qemu-system-x86_64 -version
# The cloud kernel is smaller, but lacks ALUA. The default kernel of Debian 12 lacks NVMe authentication.
if apt-cache show linux-image-6.12-amd64 >/dev/null 2>&1; then resolve linux-image-6.12-amd64; else resolve linux-image-amd64; fi
kernel=$(printf '%s\n' "$resolved" | grep '^linux-image-[0-9][0-9]*\.[0-9]*\.') || fail "no kernel was found"
resolve nvme-cli
nvme=$(printf '%s\n' "$resolved" | grep -e '^nvme-cli=' -e '^libnvme' -e '^libjson-c' -e '^libdbus-1' -e '^libkeyutils')
# shellcheck disable=SC2086 # a list of packages
unpack host "$kernel" $nvme open-iscsi libisns0 libopeniscsiusr busybox-static nbd-client libnl-3-200 libnl-genl-3-200
cp host/boot/vmlinuz-* vmlinuz

mkdir -p root/dev root/proc root/sys root/run root/tmp root/mnt root/var/lib root/etc/iscsi root/etc/nvme root/etc/multipath/conf.d \
    root/usr/bin root/usr/sbin root/usr/lib/modules root/usr/lib64
ln -s usr/bin usr/sbin usr/lib usr/lib64 root/
find host -type f -path '*/bin/busybox' -exec cp {} root/usr/bin/ \;
find host -type f \( -name iscsid -o -name iscsiadm -o -name nbd-client -o -name nvme \) -path '*sbin*' -exec cp {} root/usr/sbin/ \;
cp host/etc/iscsi/iscsid.conf root/etc/iscsi/
cp /etc/group /etc/passwd root/etc/

# The programs, with the libraries that they and those of open-iscsi need.
# shellcheck disable=SC2086 # a list of files
ls $own /lib/systemd/systemd-udevd /lib/udev/scsi_id /lib/multipath/*.so >programs
# shellcheck disable=SC2046
LD_LIBRARY_PATH=$(find "$PWD/host" -type d -name '*-linux-gnu' | paste -s -d :) ldd root/usr/sbin/* $(cat programs) >linked
! grep 'not found' linked >&2 || fail "the libraries above are missing on this machine"
sed -n 's/.*[[:space:]]\(\/[^ ]*\) (.*/\1/p' linked | sort -u >libraries
sed -n 's/libc\.so.*/libgcc_s.so.1/p' libraries >>libraries
grep -v "^$PWD" libraries | xargs cp -L --parents -t root
grep "^$PWD" libraries | xargs cp -L -t root/usr/lib
xargs cp -L --parents -t root <programs
mkdir -p root/usr/lib/udev/rules.d
cp /lib/udev/rules.d/*-dm*.rules /lib/udev/rules.d/*scsi*.rules /lib/udev/rules.d/*multipath*.rules \
    /lib/udev/rules.d/60-persistent-storage.rules /lib/udev/rules.d/50-udev-default.rules root/usr/lib/udev/rules.d/

modules="virtio_pci virtio_net iscsi_tcp sd_mod sg dm_multipath dm_service_time scsi_dh_alua ext4 crc32c_generic nbd
    xfs loop overlay nvme_tcp sha512_generic dh_generic iscsi_target_mod target_core_file ocfs2 ocfs2_stack_o2cb ocfs2_dlmfs"
[ -d host/lib/modules ] || { mkdir -p host/lib && mv host/usr/lib/modules host/lib; }
version=$(ls host/lib/modules)
depmod -b host "$version"
for module in $modules; do
    # This machine's modprobe.d may disable or replace a module.
    modprobe -C /dev/null -d host -S "$version" --show-depends "$module"
done >needed
sed -n 's/^insmod \([^ ]*\).*/\1/p' needed | awk '!seen[$0]++' | while read -r file; do
    cp "$file" root/usr/lib/modules/
    basename "$file" >>root/usr/lib/modules/order
done
find root/usr/lib/modules -name '*.xz' -exec xz -d {} +

# The further files of a host in a cluster: the programs of OCFS2, and fence_scsi with its Python.
unpack_with_dependencies packages '.*python3.*|ocfs2-tools' ocfs2-tools python3-pexpect python3-pycurl
unpack agents fence-agents
mkdir -p cluster/usr/bin cluster/usr/sbin cluster/usr/lib cluster/usr/share
find packages agents -type f -path '*sbin*' \( -name '*ocfs2*' -o -name o2cb -o -name fence_scsi \) -exec cp {} cluster/usr/sbin \;
cp -L packages/usr/bin/python3 cluster/usr/bin
cp -R packages/usr/lib/python3* cluster/usr/lib
cp -R agents/usr/share/fence cluster/usr/share
LD_LIBRARY_PATH=$(find "$PWD/packages" -type d -name '*-linux-gnu' | paste -s -d :) \
    find cluster -type f \( -name '*.so' -o -path '*bin/*' ! -name fence_scsi \) -exec ldd {} + >linked
sed -n 's/.*=> \(\/[^ ]*\) (.*/\1/p' linked | sort -u | xargs cp -L -t cluster/usr/lib

cat >root/init <<'INIT'
#!/bin/busybox sh
# A container runtime cannot leave the kernel's initial root, only a mount of it.
if [ $# = 0 ]; then
    /bin/busybox mount --bind / /mnt && cd /mnt && /bin/busybox mount --move . / && exec /bin/busybox chroot . /init again
fi
/bin/busybox --install -s /bin
export PATH=/usr/sbin:/usr/bin HOME=/ LD_LIBRARY_PATH=/usr/lib
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
mount -t tmpfs run /run
mkdir /run/lock
while read -r module; do insmod "/lib/modules/${module%.xz}"; done </lib/modules/order
/lib/systemd/systemd-udevd --daemon
# Route all of 127.0.0.0/8 to the outer machine.
ip link set lo up
ip address del 127.0.0.1/8 dev lo
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet
ip route add 127.0.0.0/8 via 10.0.2.2
exec 3<>/dev/ttyS1
stty raw -echo <&3
echo ready >&3
exec sh /dev/ttyS1 >&3 2>&1
INIT
chmod +x root/init
(cd root && find . | cpio --quiet -o -H newc -R 0:0) >new
rm -rf packages agents host root programs linked libraries needed
mv new initrd
