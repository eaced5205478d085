# shellcheck shell=sh
# shellcheck disable=SC2154,SC2016 # set by acceptance.sh; commands for the host
# The acceptance test's database host, db1, and its clients. The clients run outside, so what they record survives it.

host() { on admin timeout 900 ssh -n db1 "$@"; }

client() { # client PROGRAM ARGUMENT...
    chroot "$place/host" env -i PATH="/usr/lib/postgresql/$release/bin" PGHOST=192.0.2.6 PGUSER=postgres PGCONNECT_TIMEOUT=20 "$@"
}

sql() { client psql -XqAt -v ON_ERROR_STOP=1 -c "$1"; }

# Makes its system disk: Debian as installed, with an address and gemel-tools.
prepare_host() {
    unpack_root host host
    files=$place/host
    release=$(ls "$files/usr/lib/postgresql")
    cp -R "$place/base/root/." "$files/root"
    echo db1 >"$files/etc/hostname"
    printf '[Match]\nType=ether\n[Network]\nAddress=192.0.2.6/24\nLinkLocalAddressing=no\n' >"$files/etc/systemd/network/lan.network"
    initiator=iqn.1993-08.org.debian:01:db1
    echo "InitiatorName=$initiator" >"$files/etc/iscsi/initiatorname.iscsi"
    [ "$protocol" = iscsi ] || initiator=$(cat "$files/etc/nvme/hostnqn")
    must chroot "$files" sh -euc "dpkg -i /root/new/*.deb; systemctl enable systemd-networkd; pg_dropcluster $release main"
    must mkfs.ext4 -d "$files" "$place/host.disk" 3G
    ip tuntap add db1 mode tap
    ip link set db1 master lan up
}

boot_host() {
    scripts/linux-host.sh qemu -m 1024 -kernel "$files/vmlinuz" -initrd "$files/initrd.img" \
        -append 'root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off quiet systemd.show_status=1' -serial "file:$place/db1.log" \
        -drive "file=$place/host.disk,format=raw,if=virtio" -device virtio-rng-pci \
        -netdev tap,id=net,ifname=db1,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= &
    emulator=$!
}

power_off_host() {
    kill -KILL $emulator
    wait $emulator 2>/dev/null || true
    # They would wait for an answer.
    pkill -x 'psql|pgbench' || true
}

reboot_host() {
    host systemctl reboot || true
    until_true "the host does not shut down" grep 'reboot: Restarting system' "$place/db1.log"
    wait $emulator
    ! grep -E 'EXT4-fs error|Failed unmounting' "$place/db1.log" || fail "the host has lost its disks before it unmounted them"
    boot_host
}

disk_of() { # disk_of NODE VOLUME
    wwid=$(on "$1" gemel --json volume show "$2" | field wwid)
    if [ "$protocol" = nvme ]; then echo "nvme-eui.${wwid#3}"; else echo "dm-uuid-mpath-$wwid"; fi
}

write_fstab() { # write_fstab NODE
    lines=$(for volume in data wal; do code_block guide fstab | sed "s/DISK/$(disk_of "$1" $volume)/; s|/srv/data|/srv/$volume|"; done)
    must host "echo '$lines' >/etc/fstab; systemctl daemon-reload"
}

connect_commands() {
    if [ "$protocol" = nvme ]; then code_block hosts nvme; else code_block guide iscsi; fi
}

set_up_host() {
    until_true "the host does not boot" host systemctl is-active multi-user.target
    must host "set -e; $(connect_commands)"
    for volume in data wal; do must host "udevadm settle && mkfs.ext4 /dev/disk/by-id/$(disk_of a $volume) && mkdir /srv/$volume"; done
    on admin env -C /root/ansible ansible-playbook -u root -i inventory.yml site.yml </dev/null 2>&1 \
        -e '{ansible_become: false, gemel_volumes: {data: {access: {"host:db1": {read_only: true}}}}}' |
        grep -q 'FAILED.*the writes of host db1' || fail "the role takes a volume from a connected host"
    host "echo /dev/disk/by-id/$(disk_of a data) /srv/data ext4 defaults >/etc/fstab; gemel initiator check" | grep -q _netdev ||
        fail "a wrong line in fstab is not reported"
    write_fstab a
    must host "set -e; mount -a; $(code_block hosts postgresql | sed "s/ 15 / $release /")"
    must host "cd /etc/postgresql/*/main && echo \"listen_addresses = '*'\" >conf.d/test.conf &&
        echo 'host all all 192.0.2.9/32 trust' >>pg_hba.conf && systemctl restart postgresql"
    add_guest
    # NVMe needs a newer kernel for these.
    [ "$protocol" = nvme ] || { add_chap && attach_with_token; }
    until_true "the database does not start" sql 'CREATE TABLE ledger (id uuid PRIMARY KEY DEFAULT gen_random_uuid())'
    [ "$(sql 'SHOW data_checksums')" = on ] || fail "the database has no checksums"
    must client pgbench --initialize
}

# Stands for a guest of libvirt: it has that service's order, and reads its disk when it starts and when it stops.
add_guest() {
    reads="dd if=/dev/disk/by-id/$(disk_of a data) of=/dev/null bs=4k count=1 iflag=direct"
    must host "printf '%s\n' [Unit] After=remote-fs.target [Service] Type=oneshot RemainAfterExit=yes 'ExecStart=$reads' \
        'ExecStop=$reads' 'ExecStop=touch /root/guest-stopped' [Install] WantedBy=multi-user.target >/etc/systemd/system/guest.service
        systemctl enable --now guest"
}

# The host already has sessions, and records without a secret.
add_chap() {
    echo twelve-letters | gemel access chap set host:db1 --user db1 >/dev/null || fail "the secret is refused"
    must host 'iscsiadm -m node -p 192.0.2.1 --logout && ! gemel initiator connect'
    must host 'for part in node.session discovery.sendtargets; do
            printf "$part.auth.%s\n" "authmethod = CHAP" "username = db1" "password = twelve-letters" >>/etc/iscsi/iscsid.conf
        done
        gemel initiator connect && iscsiadm -m node -p 192.0.2.2 --logout && gemel initiator connect'
    until_true "the host does not log in with its secret" host gemel initiator check
}

# A third volume, which the host attaches itself.
attach_with_token() {
    must gemel volume create files --size 64M
    token=$(gemel --json user token create ansible db1 --role operator | field token)
    fingerprint=$(openssl x509 -noout -fingerprint -sha256 -in "$place/a/var/lib/gemel/console-ca.crt" | cut -d = -f 2)
    must host "set -e; echo $token >/etc/gemel/api.token
        echo '$(code_block hosts api | sed "s/#.*//; s/5E:0A:…/$fingerprint/")' >/etc/gemel/api.toml
        systemctl enable --now gemel-attach@files; mkfs.ext4 /dev/gemel/files
        echo '$(code_block hosts fstab)' >>/etc/fstab; systemctl daemon-reload; timeout 100 systemctl start srv-files.mount"
}

# pgbench, and a client that records each commit once it is acknowledged. Both connect again after an interruption.
start_clients() {
    until_true "the database does not start" sql 'SELECT 1'
    touch "$place/commits"
    while :; do
        client pgbench --no-vacuum --client=2 --rate=5 --latency-limit=60000 --time=9999 || echo pgbench >>"$place/interruptions"
        sleep 3
    done >>"$place/clients.log" 2>&1 &
    clients=$!
    while :; do
        printf '%s\n' 'INSERT INTO ledger DEFAULT VALUES RETURNING id \watch 0.1' | client psql -XqAt >>"$place/commits" || true
        echo psql >>"$place/interruptions"
        sleep 3
    done 2>>"$place/clients.log" &
    clients="$clients $!"
}

stop_clients() {
    # shellcheck disable=SC2086 # a list of processes
    kill $clients
    pkill -x 'psql|pgbench' || true
}

commits_go_on() {
    enough=$(($(wc -l <"$place/commits") + 30))
    until_true "the database commits nothing" eval '[ "$(wc -l <"$place/commits")" -ge '$enough' ]'
}

has_commits() { # has_commits FILE
    grep -E '^[0-9a-f-]{36}$' "$1" >"$place/recorded" || fail "no commit was recorded"
    must sql 'SELECT id FROM ledger'
    ! grep -vxFf "$place/command.log" "$place/recorded" || fail "the acknowledged commits above are missing"
}

is_consistent() {
    must client pg_amcheck --install-missing --heapallindexed postgres
    [ "$(sql 'SELECT sum(delta) = ALL (ARRAY[(SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
        (SELECT sum(bbalance) FROM pgbench_branches)]) FROM pgbench_history')" = t ] || fail "pgbench's balances do not add up"
}
