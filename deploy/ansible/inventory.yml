---
# An example. roles/gemel/defaults/main.yml explains each variable.
all:
  children:
    gemel_nodes:
      hosts:
        a:
          gemel_addresses: [192.0.2.1, 198.51.100.1]
          gemel_disks: [/dev/disk/by-id/ata-A_1, /dev/disk/by-id/ata-A_2, /dev/disk/by-id/ata-A_3]
        b:
          gemel_addresses: [192.0.2.2, 198.51.100.2]
          gemel_disks: [/dev/disk/by-id/ata-B_1, /dev/disk/by-id/ata-B_2, /dev/disk/by-id/ata-B_3]
      vars:
        gemel_configuration: |
          [nvme]
          portals = ["0.0.0.0:4420"]
    gemel_witness:
      hosts:
        w:
          gemel_addresses: [192.0.2.3]
  vars:
    gemel_cluster: main
    gemel_repository: http://apt.example.org/gemel
    gemel_repository_key: gemel.asc
    gemel_hosts:
      db1:
        initiators: ["iqn.1993-08.org.debian:01:db1"]
    gemel_volumes:
      data:
        size_bytes: 2G
        primary: a
        labels: {app: epr}
        access: {"host:db1": {lun: auto}}
      wal:
        size_bytes: 1G
        primary: b
        labels: {app: epr}
        access: {"host:db1": {lun: auto}}
    gemel_policies:
      gold:
        attached_labels: [app=epr]
        consistent: true
        retention_seconds: 10min
        schedules:
          - {every_seconds: 1h, keep: 24}
          - {at: "02:30", keep: 14}
