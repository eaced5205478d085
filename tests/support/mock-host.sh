#!/bin/sh
# Checks `gemel initiator` on a stand-in for a RHEL host. Run it only in a mount namespace of its own. Argument: the gemel program.
set -eux
gemel=$1
export GEMEL_HOST_NAME=host1
for folder in /usr/local/sbin /sys/class /run /etc; do mount -n -t tmpfs none $folder; done
mkdir -p /run/systemd/system /run/dev
touch /run/dev/null
mount -n --bind /dev/null /run/dev/null
mount -n --rbind /run/dev /dev
cat >/usr/local/sbin/multipath <<'END'
#!/bin/sh
echo "$*" >>/run/calls
case "$*" in
-t) grep '^ *find_multipaths' /etc/multipath.conf || echo 'find_multipaths "off"' ;;
'show maps'*) printf '%s\n' 'idle 351 1' 'open 352 1' 'redundant 353 2' 'own 3602676d1 1' ;;
'-f open') exit 1 ;;
is-*) test -e /run/enabled ;;
*) echo ok ;;
esac
END
chmod +x /usr/local/sbin/multipath
for program in iscsiadm multipathd systemctl udevadm; do ln -s multipath /usr/local/sbin/$program; done

# An unregistered host has nothing to do. One that the token may not read cannot know.
for verb in detach grow; do
    "$gemel" initiator $verb disk
    if "$gemel" initiator --name foreign $verb disk 2>/run/error; then false; fi
    grep 'may not do this with host:foreign.test' /run/error
done

settings() { sed 's/#.*//' /etc/multipath.conf | xargs; }
boot_with() { printf '%s\n' "$@" >/etc/multipath.conf && rm /run/gemel-initiator/applied && "$gemel" initiator setup; }
session=/sys/class/iscsi_session/session1
initiator=$("$gemel" initiator setup | sed -n 's/^initiator *//p')
mkdir -p $session
echo "$initiator" >$session/initiatorname
echo other >$session/targetname
echo FAILED >$session/state
[ "$(settings)" = 'defaults { find_multipaths strict }' ]

# The file of an earlier release, and then some of an administrator.
echo '# Written by gemel, because there was none. See also /etc/multipath/conf.d.' >/etc/multipath.conf
"$gemel" initiator repair
[ "$(settings)" = 'defaults { find_multipaths strict }' ]
boot_with 'defaults {' 'find_multipaths "no"' '}'
[ "$(settings)" = 'defaults { find_multipaths no }' ]
boot_with 'defaults {' '# find_multipaths no' 'verbosity 2' '}'
[ "$(settings)" = 'defaults { find_multipaths strict verbosity 2 }' ]
touch /run/enabled
boot_with 'defaults {' '}'
[ "$(settings)" = 'defaults { }' ]
[ "$(grep '^-[fw]' /run/calls | paste -s -d ,)" = '-f idle,-w 351,-f open' ]

# A repair comes just after an attach has mapped a snapshot, and before it has the disk's lock.
is_mapped() { "$gemel" api GET named-hosts/host1.test/luns | grep disk@night; }
"$gemel" initiator attach --timeout 1 disk@night 2>&1 | grep 'needs a path'
"$gemel" api PUT 'volumes/disk@night/access/host:host1.test?lun=auto'
flock --shared /run/gemel-initiator/locks/*.exports "$gemel" initiator repair
is_mapped
"$gemel" initiator repair
if is_mapped; then false; fi

# A second host gets a volume only if both read, or if it is shared. An attach that is let through fails for lack of a path.
attach() { "$gemel" initiator attach --timeout 1 disk "$@" 2>&1 | grep -o 'needs a path\|also has volume\|may write to'; }
allow() { "$gemel" api PUT "volumes/disk/access/host:$1.test" "{\"lun\": \"auto\", \"read_only\": $2}"; }
"$gemel" initiator --name host2 setup
allow host2 true
[ "$(attach)/$(attach --read-only)" = 'also has volume/needs a path' ]
allow host2 false
[ "$(attach)/$(attach --guest)/$(attach --read-only)" = 'also has volume/also has volume/also has volume' ]
[ "$(attach --shared)" = 'needs a path' ]
allow host1 false
[ "$(attach)" = 'needs a path' ]
"$gemel" initiator --name host2 detach disk

# Of three hosts that attach at once, one gets the volume and waits for a path.
racers=
for number in 2 3 4; do
    "$gemel" initiator --name host$number attach --timeout 60 disk >/run/race$number 2>&1 &
    racers="$racers $!"
done
until [ "$(find /run/race? -size +0 | wc -l)" -ge 2 ]; do sleep 0.1; done
[ "$(grep -l 'also has volume\|may write to' /run/race? | wc -l)" = 2 ]
for racer in $racers; do kill "$racer" || true; done
wait
[ "$("$gemel" api GET 'access?volume=disk' | grep -c '"host:host[234].test"')" = 1 ]

# A host that was connected with the defaults of nvme-cli, to two addresses of one node.
for number in 1 2; do
    mkdir -p /sys/class/nvme/nvme$number/nvme0c${number}n1
    cd /sys/class/nvme/nvme$number
    for setting in hostnqn=nqn.host subsysnqn=nqn.2026-11.io.gemel:main:host:db state=live cntlid=$number ctrl_loss_tmo=600 \
        address=traddr=192.0.2.$number,trsvcid=4420 nvme0c${number}n1/nsid=1 nvme0c${number}n1/wwid=eui.602676dd9a08551b2fccb4660eec74b5; do
        echo "${setting#*=}" >"${setting%%=*}"
    done
done
if "$gemel" initiator check >/run/report; then false; fi
grep 'ctrl_loss_tmo is 600 s' /run/report
grep 'no working path to a second node' /run/report
grep 'gemel initiator connect --protocol nvme 192.0.2.1:4420 192.0.2.2:4420' /run/report
echo 20000 >cntlid
if "$gemel" initiator check | grep 'second node'; then false; fi
echo inaccessible >nvme0c2n1/ana_state
"$gemel" initiator check | grep 'second node'
if "$gemel" initiator check --local 3602676dd9a08551b2fccb4660eec74b5 | grep 'second node'; then false; fi
echo '/dev/gemel/wal /srv/wal ext4 _netdev' >/etc/fstab
"$gemel" initiator check | grep 'for /srv/wal, does not exist'
echo passed
