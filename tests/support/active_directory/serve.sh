#!/bin/sh
# A Samba domain controller with a few users, on 127.x.y.z, ports 389 and 636. It exits with its parent.
# Usage, as root in a private mount namespace: serve.sh PROGRAMS FOLDER ADDRESS PASSWORD
#
# PROGRAMS is / or a folder with Debian's packages unpacked in it. FOLDER holds directory.pem and directory.key, and
# receives all output. Anne is in storage-admins through the nested group "it", Bob is in helpdesk, and Carl is in no
# group.
set -eu

# Overlay the unpacked packages on the system's own files.
[ "$1" = / ] || mount -t overlay overlay -o "lowerdir=$1/usr:/usr" /usr
cd "$2"
mkdir cache run
samba-tool domain provision --realm=EXAMPLE.ORG --domain=EXAMPLE --server-role=dc --dns-backend=NONE --use-rfc2307 \
    --host-name=dc1 --host-ip="$3" --targetdir="$2" --option="private dir=$2/private"
settings=$2/etc/smb.conf
tool() { samba-tool "$@" -s "$settings"; }
for user in anne bob carl; do tool user create "$user" "$4"; done
for group in storage-admins it helpdesk; do tool group add "$group"; done
tool group addmembers storage-admins it
tool group addmembers it anne
tool group addmembers helpdesk bob
exec samba --interactive --debug-stdout -s "$settings" --option="server services=ldap" --option="interfaces=$3/8" \
    --option="bind interfaces only=yes" --option="pid directory=$2/run" --option="cache directory=$2/cache" \
    --option="log file=$2/log.%m" --option="tls certfile=$2/directory.pem" --option="tls keyfile=$2/directory.key" \
    --option="tls cafile="
