---
# The cluster's name, which cannot be changed later.
gemel_cluster: main
# The inventory names of the members. One node without a witness is a single node.
gemel_node_hosts: "{{ groups['gemel_nodes'] }}"
gemel_witness_hosts: "{{ groups['gemel_witness'] | default([]) }}"

# The address of the apt folder of `make release`, and a file on the controller with its public key.
gemel_repository: ""
gemel_repository_key: ""
# Instead: a folder on the controller with the packages. With neither, apt must already know them.
gemel_package_folder: ""

# For each machine. These count only until it has joined; the `gemel` command changes them afterwards.
gemel_name: "{{ inventory_hostname_short | lower }}"
# Its IP address, and that of a second link if it has one.
gemel_addresses: []
# The disks of a node, by lasting names. Disks that contain data are refused.
gemel_disks: []
gemel_console: "{{ ('[%s]:3262' if ':' in gemel_addresses[0] else '%s:3262') | format(gemel_addresses[0]) }}"
# More options for `gemel cluster init` or `join`, such as [--parity=2].
gemel_options: []

# More sections for a node's gemeld.toml. A running node is not restarted.
gemel_configuration: ""
# Single keys, also of the sections that the file has already, such as {console: {open_metrics: everyone}}.
gemel_settings: {}

# Objects by name, with the fields of the REST API. docs/manual/ansible.md has the rules.
gemel_hosts: {}
gemel_host_groups: {}
gemel_volumes: {}
gemel_policies: {}
# Keep their secrets in Ansible Vault. For example: {"host:db1": {incoming: {user: db1, secret: SECRET}}}
gemel_chap: {}
# For example: {pager: {webhook: {url: URL}, severity: error}}
gemel_alerts: {}
# If the consoles have a certificate of your own: a file on the node with its CA.
gemel_ca_file: ""
