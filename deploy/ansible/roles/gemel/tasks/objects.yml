---
- name: Wait until all members vote
  ansible.builtin.command: gemel --json cluster show
  register: gemel_shown
  until: gemel_shown.rc == 0 and (gemel_shown.stdout | from_json).members | selectattr('votes') | list | length == 3
  retries: 60
  delay: 2
  changed_when: false
  check_mode: false
  when: gemel_witness_hosts | length > 0

- name: Declare hosts, volumes and policies
  gemel_objects:
    api: "{{ gemel_console }}"
    ca_file: "{{ gemel_ca_file }}"
    token_file: "{{ gemel_token_file }}"
    hosts: "{{ gemel_hosts }}"
    host_groups: "{{ gemel_host_groups }}"
    volumes: "{{ gemel_volumes }}"
    policies: "{{ gemel_policies }}"
  register: gemel_declared
  when: "[gemel_hosts, gemel_host_groups, gemel_volumes, gemel_policies] | select | list | length > 0"

# Ansible hides these values in all output of their task.
- name: Declare CHAP and alert recipients
  gemel_objects:
    api: "{{ gemel_console }}"
    ca_file: "{{ gemel_ca_file }}"
    token_file: "{{ gemel_token_file }}"
    chap: "{{ gemel_chap }}"
    alerts: "{{ gemel_alerts }}"
    earlier_changes: "{{ gemel_declared.changes | default([]) }}"
  when: "[gemel_chap, gemel_alerts] | select | list | length > 0"
