---
- name: Refuse to replace a member
  when: inventory_hostname != gemel_first
  block:
    - name: List the members
      ansible.builtin.command: gemel --json cluster show
      delegate_to: "{{ gemel_first }}"
      register: gemel_shown
      until: gemel_shown.rc == 0
      retries: 12
      changed_when: false

    # Joining revokes the former machine, which a wrong address in the inventory must not do.
    - name: Check that this one has never voted
      ansible.builtin.assert:
        quiet: true
        that: gemel_name not in (gemel_shown.stdout | from_json).members | selectattr('votes') | map(attribute='name')
        fail_msg: The cluster already has a member {{ gemel_name }}. Follow "When a machine is lost" in the installation guide.

- name: Note that the disks are to be formatted
  ansible.builtin.copy:
    content: ""
    dest: "{{ gemel_unformatted_file }}"
    mode: "0600"
  when: gemel_is_node

# The output has join tokens.
- name: Create the cluster
  ansible.builtin.shell:
    cmd: >-
      gemel cluster init {{ gemel_cluster | quote }} --name {{ gemel_name | quote }}
      {{ (gemel_others + gemel_node_options) | map('quote') | join(' ') }} >/dev/null
    creates: "{{ gemel_configuration_file }}"
  vars:
    gemel_others: >-
      {{ ['--address'] | product(gemel_addresses) | flatten + ['--peer', gemel_members[1].argument, '--witness', gemel_members[2].argument]
         if gemel_witness_hosts else ['--single'] }}
  when: inventory_hostname == gemel_first

- name: Join the cluster
  when: inventory_hostname != gemel_first
  block:
    - name: Create a join token
      ansible.builtin.command: gemel --json cluster token {{ gemel_name | quote }} --valid 10min
      delegate_to: "{{ gemel_first }}"
      register: gemel_joining
      changed_when: true
      no_log: true

    - name: Join with it
      ansible.builtin.command:
        argv: "{{ ['gemel', 'cluster', 'join', '-'] + (gemel_node_options if gemel_is_node else ['--witness']) }}"
        stdin: "{{ (gemel_joining.stdout | from_json).token }}"
        creates: "{{ gemel_configuration_file }}"
      register: gemel_joining
      no_log: true
  rescue:
    - name: Show the reason without the token
      ansible.builtin.fail:
        msg: "{{ gemel_joining.stderr | default(gemel_joining.msg) }}"
