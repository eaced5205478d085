---
- name: Check the inventory
  ansible.builtin.assert:
    quiet: true
    that:
      - "[gemel_node_hosts | length, gemel_witness_hosts | length] in [[2, 1], [1, 0]]"
      - gemel_addresses is not string and gemel_addresses | length > 0
      - not gemel_is_node or (gemel_disks is not string and gemel_disks | length > 0)
    fail_msg: A cluster is two nodes and a witness, or one node. Each needs the list gemel_addresses, and a node gemel_disks.

- name: Refuse what YAML has converted
  ansible.builtin.import_tasks: text.yml

- name: Look for the configuration
  ansible.builtin.stat:
    path: "{{ gemel_configuration_file }}"
  register: gemel_found

- name: Describe this member to the others
  ansible.builtin.set_fact:
    gemel_member:
      host: "{{ inventory_hostname }}"
      argument: "{{ gemel_name }}={{ gemel_addresses | join(',') }}"
      is_node: "{{ gemel_is_node }}"
      is_new: "{{ not gemel_found.stat.exists }}"

# Otherwise a reinstalled node could found a second cluster.
- name: Check that all members take part
  ansible.builtin.assert:
    quiet: true
    that: (gemel_node_hosts + gemel_witness_hosts) is subset(ansible_play_batch)
    fail_msg: Run this role on all members at once, without --limit or serial.

- name: Check that a node still knows the cluster
  ansible.builtin.assert:
    quiet: true
    that: gemel_member.is_new or not hostvars[gemel_first].gemel_member.is_new
    fail_msg: Both nodes have lost their configuration. Follow "Restoring from a backup" in the installation guide.

- name: Install the packages
  ansible.builtin.import_tasks: packages.yml

- name: Set up the first node
  ansible.builtin.include_tasks: member.yml
  when: inventory_hostname == gemel_first

- name: Set up the other members
  ansible.builtin.include_tasks: member.yml
  when: inventory_hostname != gemel_first

- name: Keep the objects as declared
  ansible.builtin.include_tasks: objects.yml
  when: inventory_hostname == gemel_first and not (ansible_check_mode and gemel_members | selectattr('is_new') | list)
