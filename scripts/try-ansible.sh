#!/bin/sh
# Checks that the Ansible role refuses what YAML has not read as text. It runs only the role's checks, and needs no cluster:
# the module is stopped by an invalid declaration that comes after the one under test.
set -eu
cd "$(dirname "$0")/.."
PATH=$PWD/target/tools/python-lint/bin:$PATH
export PYTHONDONTWRITEBYTECODE=1 ANSIBLE_ROLES_PATH="$PWD/deploy/ansible/roles"
export ANSIBLE_LIBRARY="$ANSIBLE_ROLES_PATH/gemel/library"
mkdir -p target/tmp
book=target/tmp/try-ansible.yml

cat >$book <<'END'
- hosts: localhost
  connection: local
  gather_facts: false
  vars: {gemel_node_hosts: [localhost], ansible_python_interpreter: "{{ ansible_playbook_python }}", ansible_pipelining: true}
  tasks:
END

# expect MESSAGE VARIABLES
expect() {
    cat >>$book <<END
    - vars: {$2}
      block:
        - include_role: {name: gemel, tasks_from: text, public: true}
        - gemel_objects:
            api: ""
            ca_file: ""
            token_file: ""
            hosts: "{{ gemel_hosts }}"
            volumes: "{{ gemel_volumes }}"
            policies: "{{ gemel_policies }}"
            chap: "{{ gemel_chap }}"
            alerts: "{{ gemel_alerts | combine({'last': ''}) }}"
        - fail: {msg: nothing was refused}
      rescue:
        - assert:
            quiet: true
            that: "'$1' in ansible_failed_result.results | default([ansible_failed_result]) | select('failed') | map(attribute='msg') | join"
END
}

for value in 0100 yes 1.10 12:30 2027-01-31; do
    expect 'v.labels.keep as text' "gemel_volumes: {v: {labels: {keep: $value}}}"
done
expect 'gemel_volumes.64 as text' 'gemel_volumes: {0100: {size_bytes: 1G}}'
expect 'v.labels.False as text' 'gemel_volumes: {v: {labels: {no: x}}}'
expect 'v.description as text' 'gemel_volumes: {v: {description: 1.10}}'
expect 'p.volumes as text' 'gemel_policies: {p: {volumes: [0100]}}'
expect 'p.schedules.at as text' 'gemel_policies: {p: {schedules: [{at: 12:30, keep: 1}]}}'
expect 'incoming.secret as text' 'gemel_chap: {"host:h": {incoming: {user: someone, secret: 012345670123}}}'
expect 'gemel_cluster as text' 'gemel_cluster: 0100'
expect 'gemel_addresses as text' 'gemel_addresses: [2001:0:0:0:0:0:0:1]'
expect 'last must be a mapping' '
        gemel_volumes: {"0100": {size_bytes: 4096, mirrored: no, iops_limit: 9, labels: {a: "0100"}, access: {"host:h": {lun: 1, read_only: yes}}}},
        gemel_policies: {p: {consistent: true, schedules: [{at: "12:30", every_seconds: 86400, keep: 14}]}},
        gemel_alerts: {team: {mail: {port: 25, to: [a@example.org]}, repeat_hours: 4}}'

said=$(ansible-playbook -i localhost, $book 2>&1 </dev/null) || { echo "$said" | tail -n 30 >&2 && exit 1; }
echo "try-ansible: the role takes only text as text"
