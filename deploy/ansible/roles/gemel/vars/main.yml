---
gemel_is_node: "{{ inventory_hostname in gemel_node_hosts }}"
gemel_package: "{{ 'gemel' if gemel_is_node else 'gemel-witness' }}"
gemel_unit: "{{ 'gemeld' if gemel_is_node else 'gemel-witness' }}"
gemel_configuration_file: /etc/gemel/{{ 'gemeld' if gemel_is_node else 'witness' }}.toml
gemel_members: "{{ (gemel_node_hosts + gemel_witness_hosts) | map('extract', hostvars, 'gemel_member') | list }}"
# The node that admits the others.
gemel_first: "{{ gemel_members | selectattr('is_node') | sort(attribute='is_new') | map(attribute='host') | first }}"
gemel_node_options: "{{ ['--console', gemel_console] + ['--disk'] | product(gemel_disks) | flatten + gemel_options }}"
# Earlier versions of this role kept a token here. It is revoked.
gemel_token_file: /etc/gemel/ansible.token
# Exists from before a new node is configured until its disks are formatted. No other node's are.
gemel_unformatted_file: /etc/gemel/unformatted
