# shellcheck shell=sh
# shellcheck disable=SC2154 # set by acceptance.sh
# The acceptance test's machines: the members a, b and w, the third site dr, and the workstation admin.

gemel() { on admin gemel --cluster 192.0.2.1,192.0.2.2 "$@"; }

prepare_machines() {
    ssh=$place/base/root/.ssh
    mkdir -p "$ssh"
    chroot "$place/base" ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
    cp "$ssh/id_ed25519.pub" "$ssh/authorized_keys"
    printf '%s\n' 'StrictHostKeyChecking no' 'LogLevel error' 'BatchMode yes' 'ConnectTimeout 30' 'ServerAliveInterval 30' \
        'KexAlgorithms curve25519-sha256' >"$ssh/config"
    printf '192.0.2.%s\n' '1 a' '2 b' '3 w' '5 dr' '6 db1' '9 apt.example.org' >>"$place/base/etc/hosts"
    mkdir "$place/base/root/new"
    cp target/deb/gemel-tools_*.deb "$place/base/root/new"
    number=0
    for machine in a b w admin dr; do boot $machine $((number += 1)); done
    for number in 1 2 3 4; do
        for machine in a b dr; do add_disk $machine "$(echo $machine | tr '[:lower:]' '[:upper:]')_$number"; done
    done
    for machine in a b dr; do cp target/deb/gemel_*.deb "$place/$machine/root/new"; done
    cp target/deb/gemel-witness_*.deb "$place/w/root/new"
    publish_packages
}

add_disk() { # add_disk MACHINE SERIAL
    truncate -s 2G "$place/$2.disk"
    device=$(losetup --find --show "$place/$2.disk")
    # A loop device that is detached while it is open ends with its last user.
    { sleep infinity & } 3<"$device"
    losetup --detach "$device"
    cp -a "$device" "$place/$1$device"
    mkdir -p "$place/$1/dev/disk/by-id"
    ln -s "$device" "$place/$1/dev/disk/by-id/ata-$2"
}

fail_disk() { # fail_disk SERIAL
    truncate -s 0 "$place/$1.disk"
    losetup --set-capacity "$(readlink "$place"/*/dev/disk/by-id/"ata-$1")"
}

# A signed repository with the same programs under a lower version. `make upgrade` starts from those of the previous release.
publish_packages() {
    repository=$place/www/gemel
    mkdir -p "$repository"
    for package in target/deb/*_amd64.deb; do
        dpkg-deb --raw-extract "$package" "$place/unpacked"
        sed -i -e '/^Version:/s/$/~earlier/' -e 's/\(gemel-tools (= [^)]*\)/\1~earlier/' "$place/unpacked/DEBIAN/control"
        must dpkg-deb -Znone --build "$place/unpacked" "$repository"
        rm -r "$place/unpacked"
    done
    export GNUPGHOME="$place/keys"
    mkdir -m 700 "$GNUPGHOME"
    must gpg --batch --passphrase '' --quick-generate-key packages@example.org ed25519
    must scripts/apt-repository.sh "$repository" packages@example.org
    /usr/bin/python3 -m http.server --bind 192.0.2.9 --directory "$place/www" 80 >/dev/null 2>&1 &
}

# play changes|keeps OPTION...: runs the playbook, and checks whether it has changed anything
play() {
    expected=$1 result=keeps
    shift
    must on admin env -C /root/ansible ANSIBLE_PIPELINING=1 ansible-playbook -u root -e ansible_become=false --diff "$@" site.yml
    ! grep -q ' changed=[1-9]' "$place/command.log" || result=changes
    [ $result = "$expected" ] || fail "the playbook $result the site: $(grep -B 20 '^changed' "$place/command.log")"
}

set_up_site() {
    books=$place/admin/root/ansible
    cp -R deploy/ansible "$books"
    cp "$repository"/* "$books"
    sed -i "s/iqn.1993-08.org.debian:01:db1/$initiator/" "$books/inventory.yml"
    cat >"$books/third.yml" <<'END'
gemel_nodes:
  hosts:
    dr:
      gemel_cluster: dr
      gemel_package_folder: /root/ansible
      gemel_addresses: [192.0.2.5]
      gemel_disks: [/dev/disk/by-id/ata-DR_1, /dev/disk/by-id/ata-DR_2, /dev/disk/by-id/ata-DR_3]
      gemel_configuration: "[nvme]\nportals = ['0.0.0.0:4420']"
      gemel_settings: {console: {open_metrics: everyone}}
      gemel_volumes: {scratch: {size_bytes: 8 MiB, labels: {scratch: "yes", tested: "true"}}}
      gemel_policies: {test: {attached_labels: tested=true, schedules: [{at: "2:30", days: Mon-Fri, keep: 9}]}}
      gemel_chap: {"iqn.2026-01.org.example:test": {incoming: {user: tester, secret: twelve-letters}}}
END
    for machine in a b w dr; do until_true "$machine does not boot" on admin ssh $machine true; done
    play changes -i inventory.yml
    play changes -i third.yml
    play keeps -i inventory.yml
    must on dr gemel policy set test --protect-for 1day
    play keeps -i third.yml --check
    on dr gemel volume show scratch | grep -q tested=true || fail "a label is not as declared"
    ! on dr gemel user list | grep run- || fail "the role has left a token behind"
    on admin env -C /root/ansible ansible-playbook -u root -i third.yml site.yml </dev/null 2>&1 \
        -e '{ansible_become: false, gemel_volumes: {scratch: {access: {"*": {state: abesnt}}}}}' |
        grep -q 'must be present or absent' || fail "a typing error is accepted"
    for state in absent present; do
        on admin env -C /root/ansible ansible-playbook -u root -i third.yml site.yml </dev/null 2>&1 \
            -e "{ansible_become: false, gemel_volumes: {scratch: {state: $state}}}"
    done | grep -q 'deleted volume scratch is restored' || fail "a deleted volume is not restored"
    must on dr gemel policy set test --window 1h
    play changes -i third.yml -e '{gemel_volumes: {scratch: {retention_seconds: 1h}}}'
    play keeps -i third.yml -e '{gemel_volumes: {scratch: {retention_seconds: 1h}}}'
    must on admin sh -c 'dpkg -i /root/new/*.deb && mkdir -p ~/.config/gemel && scp a:/etc/gemel/admin.pem ~/.config/gemel'

    # What is changed by hand goes back, and what is added to the inventory arrives.
    must gemel host add other "${initiator%%.*}.2026-01.org.example:other"
    must gemel access allow data host:other --lun auto
    must gemel volume set wal --label app=other
    must gemel remote add dr "$(on dr gemel --json remote token --name main --address 192.0.2.5 | field token)"
    echo '        remote: dr' >>"$books/inventory.yml"
    play changes -i inventory.yml
    ! gemel access list | grep host:other || fail "the access list is not as declared"
    until_true "the policy does not replicate" gemel replication run wal --wait
    must gemel disk spare add /dev/disk/by-id/ata-B_4 --node b
}

upgrade() {
    must on admin env -C /root GEMEL_CLUSTER=192.0.2.1,192.0.2.2 sh -euc "$(code_block operation upgrade | sed 's/cluster upgrade/& --same-version/')"
    for machine in a b w; do
        ! on $machine dpkg-query --show 'gemel*' | grep earlier || fail "$machine is not upgraded"
    done
}
