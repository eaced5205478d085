---
- name: Ask for a restart
  ansible.builtin.debug:
    msg: The configuration has changed. Restart one node at a time, as with `gemel cluster upgrade --same-version`.
  when: not gemel_member.is_new
