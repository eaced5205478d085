---
# YAML reads 0100 as 64, 1.10 as 1.1, 12:30 as 750 and no as false. The module gemel_objects checks the fields of objects.
- name: Check that the variables are text
  ansible.builtin.assert:
    quiet: true
    that: query('vars', item) | flatten(skip_nulls=false) | reject('string') | list | length == 0
    fail_msg: YAML has not read {{ item }} as text. Put it in quotes.
  loop:
    - gemel_cluster
    - gemel_name
    - gemel_node_hosts
    - gemel_witness_hosts
    - gemel_addresses
    - gemel_disks
    - gemel_options
    - gemel_configuration
    - gemel_repository
    - gemel_repository_key
    - gemel_package_folder
    - gemel_ca_file

- name: Check that no name is a number, and nothing is a date
  ansible.builtin.assert:
    quiet: true
    that: lookup('vars', item) | gemel_converted(item) | length == 0
    fail_msg: YAML has not read {{ lookup('vars', item) | gemel_converted(item) | join(', ') }} as text. Put it in quotes.
  loop: [gemel_hosts, gemel_host_groups, gemel_volumes, gemel_policies, gemel_chap, gemel_alerts, gemel_settings]
