---
- name: Set up a gemel cluster
  hosts: gemel_nodes:gemel_witness
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - gemel
