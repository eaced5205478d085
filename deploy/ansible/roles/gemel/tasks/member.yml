---
- name: Make a new machine a member
  ansible.builtin.include_tasks: join.yml
  when: gemel_member.is_new and not ansible_check_mode

- name: Configure and start the service
  when: not (gemel_member.is_new and ansible_check_mode)
  block:
    - name: Add the further sections
      ansible.builtin.blockinfile:
        path: "{{ gemel_configuration_file }}"
        block: "{{ gemel_configuration }}"
        validate: "{{ omit if gemel_member.is_new else 'gemeld --config %s check-config' }}"
      when: gemel_is_node
      notify: Ask for a restart

    - name: Set single keys
      gemel_settings:
        path: "{{ gemel_configuration_file }}"
        settings: "{{ gemel_settings }}"
        validate: "{{ not gemel_member.is_new }}"
      when: gemel_is_node and gemel_settings | length > 0
      notify: Ask for a restart

    - name: Format the disks of a new node
      ansible.builtin.shell:
        cmd: gemeld format && rm {{ gemel_unformatted_file }}
        removes: "{{ gemel_unformatted_file }}"
      when: gemel_is_node

    - name: Start the service
      ansible.builtin.systemd:
        name: "{{ gemel_unit }}"
        enabled: true
        state: started
