//! The generators of acts, by subject.
//!
//! In a template, `;` separates acts, `(x|y)` is a choice, and a `$variable` has one value throughout. Words in capitals are
//! filled in when the act runs. `meanwhile` stands for a few acts of any of the walk's subjects.

pub struct Subject {
    /// The share of the seeds that have it.
    pub percent: u32,
    /// The template that such a walk starts with.
    pub opening: &'static str,
    /// Each has a weight, the management calls that it is there for, and a template.
    pub generators: &'static [(u32, &'static str, &'static str)],
}

/// How a site may be installed, and the share of the seeds in percent.
pub const LAYOUTS: &[(u32, &str)] = &[
    (20, "with (encryption|encryption|encryption-on-$node)"),
    (20, "with double-parity"),
    (35, "with small-map-cache"),
    (20, "with io-threads"),
    (30, "with read-cache"),
    (27, "with recipient"),
    (20, "with floating"),
];

pub const SUBJECTS: &[Subject] = &[
    VOLUMES,
    SNAPSHOTS,
    BACKUPS,
    THIRD_SITE,
    POLICIES,
    PROXMOX,
    KUBERNETES,
    HOSTS,
    SPACE,
    MACHINES,
    DISKS,
    ADMINISTRATION,
    DATABASE,
    MOVING_IN,
    OPERATIONS,
    LAST_RESORTS,
];

/// Hosts that stay logged in, second accidents, wrong clocks, and other things that a tidy site lacks.
pub const SLIPS: Subject = Subject {
    percent: 43,
    opening: "(|with unequal-pools); gemel host add kept iqn.2026-01.org.example:kept; \
              gemel access allow db host:kept --lun auto; login db (a|b|a b)",
    generators: &[
        (3, "", "gemel access allow $volume host:kept --lun auto; login $volume (a|b|a b)"),
        (1, "", "gemel access deny $volume host:kept"),
        (3, "", "gemel volume set $volume (--protocol nvme|--mirror off|--mirror on)"),
        (
            3,
            "",
            "(kill|stop) $node; write $volume $range $pattern; at-once; (kill|pause|cut) (a|b|w); read $volume",
        ),
        (1, "", "gemel volume move db --to b; fill-file-system b; write db 0 1M random; read db; end-faults"),
        (1, "", "clock-error (25h|8days)"),
        (3, "", "copy $volume $other $range; read $volume"),
        (3, "", "administrator: gemel api PUT (/volumes/$volume|/policies/$policy) SAME"),
        (
            2,
            "",
            "gemel policy add often --replicate-to dr --replicate-every (10m|2h); \
             gemel policy attach often (db|--label app=epr)",
        ),
        (
            1,
            "",
            "far-lab: gemel volume create guest --size 1M --label $label; far: write guest $range $pattern; \
             far-lab: gemel volume (clone $sent guest.copy|delete $sent --force|resize guest 2M)",
        ),
    ],
};

/// Volumes and their hosts' I/O.
const VOLUMES: Subject = Subject {
    percent: 100,
    opening: "gemel volume create db --size 2M --label $label; write db 0 1M $pattern; \
              gemel volume create log --size 1M (|--sector 4096); (|gemel volume set log --protocol nvme); \
              write log $range $pattern",
    generators: &[
        (8, "", "write $volume $range ($pattern|$pattern|$pattern|zeros)"),
        (4, "", "read $volume"),
        (1, "", "(settle|audit)"),
        (1, "", "(pass (2h|25h|8days)|pass (2h|25h|8days)|elapse (20|40)days)"),
        (
            2,
            "CreateVolume",
            "gemel volume create $new_name --size (1M|2M) (|--label $label) (|--compress on) (|--primary \
             $node|--sector 4096|--local)",
        ),
        (2, "DeleteVolume", "gemel volume delete $volume --force (||--purge) (|--deferred)"),
        (2, "UndeleteVolume", "gemel volume undelete $deleted"),
        (1, "PurgeVolume", "gemel volume purge $deleted"),
        (1, "RenameVolume", "gemel volume rename $volume $new_name"),
        (1, "ResizeVolume", "gemel volume resize $volume (+1M|512K --shrink)"),
        (
            2,
            "SetVolume",
            "gemel volume set $volume (--protocol nvme|--protocol nvme|--protocol iscsi|--description ward|--iops \
             5000|--compress (on|off)|--tier (fast|capacity))",
        ),
        (2, "MoveVolume", "gemel volume move $volume --to $node"),
        (2, "CreateSnapshot", "gemel snapshot create $volume@$day"),
    ],
};

/// Snapshots, clones and retention windows.
const SNAPSHOTS: Subject = Subject {
    percent: 45,
    opening: "gemel snapshot create db@mon",
    generators: &[
        (2, "CreateSnapshot", "gemel snapshot create $volume@$day (||--protect-until NEXT-WEEK)"),
        (2, "CreateSnapshotGroup", "gemel snapshot create ($volume $other|label:$label)@$day"),
        (3, "DeleteSnapshot", "gemel snapshot delete $snapshot (|--deferred)"),
        (4, "RollBackSnapshot", "gemel snapshot rollback $snapshot --confirm $volume --force (|--discard)"),
        (4, "CloneVolume", "gemel volume clone ($snapshot|$volume) $new_name (||--label $label|--size 3M)"),
        (
            3,
            "RollBackGroup",
            "(|gemel snapshot create $volume,$other@$day; write $other $range $pattern); \
             gemel snapshot rollback $volume,$other@$day --confirm 2 --force (|--discard)",
        ),
        (2, "CloneGroup", "gemel clone create $volume,$other(|@$day) --suffix .copy (|--set-label $label)"),
        (
            2,
            "RollBackGroup CloneGroup",
            "gemel volume set $volume $other --label $label; \
             gemel snapshot create label:$label@$day (|--group-by app|--group-by platform); \
             write $volume $range $pattern; \
             gemel (snapshot rollback @$day --confirm $label --force|clone create @$day --suffix .copy) --label $label",
        ),
        (
            1,
            "RollBackGroup CloneGroup",
            "gemel volume set $volume $other --label $label; gemel snapshot window label:$label 8h; \
             write $volume $range $pattern; note-point $volume; note-point $other; write $other $range $pattern; \
             gemel (snapshot rollback ($volume,$other --confirm 2|--label $label --confirm $label) --force|clone \
             create ($volume,$other|--label $label) --suffix .then) --at NOTED-POINT",
        ),
        (3, "DetachClone", "gemel volume detach $clone (|||--cancel)"),
        (
            2,
            "SetSnapshotSchedule",
            "gemel snapshot schedule $volume --every (1h|1day) (--keep 2|--keep 200 --protect-for 7days|--off)",
        ),
        (1, "SetRetentionWindow", "gemel snapshot window $volume (4h|off)"),
        (
            2,
            "SetRetentionWindow",
            "gemel snapshot window $volume 8h; write $volume $range $pattern; note-point $volume",
        ),
        (
            3,
            "",
            "gemel (volume clone $noted $new_name|snapshot rollback $noted --confirm $noted --force) --at \
             NOTED-POINT",
        ),
    ],
};

/// A database whose two volumes get points while it writes.
const DATABASE: Subject = Subject {
    percent: 15,
    opening: "gemel volume create journal --size 1M --label app=ward --primary a; \
              gemel volume create table --size 1M --label app=ward --primary (a|b|b)",
    generators: &[(
        8,
        "",
        "start-database; \
         (gemel snapshot create label:app=ward@$day|\
         gemel policy add ward --every 1h --keep 9 (||--consistent on); gemel policy attach ward --label app=ward; \
         wait 3s|gemel replication add journal table --to dr; gemel replication run journal; wait 2s); stop-database",
    )],
};

/// Foreign disks that are taken over, mirrors that are turned on and off, disks that leave a pool, and a new CA.
const MOVING_IN: Subject = Subject {
    percent: 25,
    opening: "(|with single-first); gemel volume export db full.raw --force; gemel volume migrate OLD-DISK $new_name --limit 256K",
    generators: &[
        (
            3,
            "MigrateVolume",
            "gemel volume migrate OLD-DISK $new_name --limit (256K|1M|0) (||--local); (|write $new_name $range $pattern); read $new_name",
        ),
        (
            2,
            "ControlJob",
            "gemel volume migrate OLD-DISK $new_name --limit 256K (|--local); gemel job pause migration:$new_name; write $new_name $range $pattern; gemel job resume migration:$new_name; gemel job limit migration:$new_name 0; read $new_name",
        ),
        (
            2,
            "ControlJob",
            "gemel pool expand NEW-DISK --node $node; gemel pool shrink LAST-DISK --node $node; gemel job cancel shrink:$node",
        ),
        (2, "RotateCa", "gemel cluster rotate-ca --no-wait; meanwhile; settle"),
        (
            2,
            "ShrinkPool",
            "gemel pool expand NEW-DISK --node $node; (|slow-disks); gemel pool shrink LAST-DISK --node $node; \
             meanwhile; end-faults",
        ),
        (
            3,
            "SetMirror",
            "gemel volume set $volume --mirror (on|off|off); (|write $volume $range $pattern; gemel volume set $volume --mirror on)",
        ),
    ],
};

/// Other acts during long work.
const OPERATIONS: Subject = Subject {
    percent: 30,
    opening: "",
    generators: &[
        (
            4,
            "",
            "begin-import $volume; (|write $volume 0 4K text); meanwhile; (end-pipe|end-pipe|break-pipe); read $volume",
        ),
        (2, "", "begin-export $volume; write $volume $range $pattern; meanwhile; end-pipe"),
        (
            3,
            "",
            "gemel snapshot create $volume@$day; write $volume 0 1M $pattern; slow-disks; \
             gemel snapshot rollback $volume@$day --confirm $volume --force; meanwhile; \
             (end-faults|gemel job wait rollback:$volume)",
        ),
        (
            2,
            "",
            "gemel volume clone $volume $new_name; slow-disks; gemel volume detach $new_name; meanwhile; \
             (end-faults|gemel job wait detach:$new_name)",
        ),
        (2, "", "kill $node; write $volume 0 1M $pattern; end-faults; slow-disks; meanwhile; end-faults"),
        (
            3,
            "",
            "slow-disks; gemel (disk replace (0|1) NEW-DISK|pool scrub start|pool expand NEW-DISK --yes) --node $node; \
             meanwhile; end-faults",
        ),
    ],
};

/// What an administrator does after two accidents, or in spite of a warning.
const LAST_RESORTS: Subject = Subject {
    percent: 20,
    opening: "",
    generators: &[
        (3, "ForcePrimary", "force $volume $node (|snapshot); meanwhile"),
        (1, "", "gemel force primary $volume --on $node --confirm $volume"),
        (
            3,
            "AdoptVolumes",
            "note-backup; (gemel volume (create $new_name --size 1M|clone $volume $new_name); \
             write $new_name $range $pattern|gemel volume resize $volume +1M; write $volume 1M 1M $pattern|\
             gemel snapshot create $volume@$day; write $volume $range $pattern); restore-cluster $node",
        ),
        (
            3,
            "",
            "gemel snapshot window $volume 8h; write $volume 0 1M random; note-point $volume; write $volume 0 1M sealed; \
             (operator|operator|administrator|b): gemel volume set $volume --quota 1M (|--accept-loss|--accept-loss); \
             gemel volume set $volume --quota 0",
        ),
        (
            2,
            "",
            "gemel snapshot schedule $volume --every 1day --keep 2 (|--protect-for 7days); \
             elapse 20days; write $volume $range $pattern; elapse 40days; elapse 100days",
        ),
    ],
};

const BACKUPS: Subject = Subject {
    percent: 25,
    opening: "gemel volume export db full.raw",
    generators: &[
        (2, "ReadVolume", "gemel volume export ($volume|$snapshot) full.raw --force"),
        (3, "WriteVolume", "gemel volume import full.raw ($new_name|$volume --confirm $volume)"),
        (
            1,
            "",
            "gemel volume export $volume full.qcow2 --force; gemel volume import full.qcow2 $new_name; \
             read $new_name",
        ),
        (1, "", "gemel volume export $volume - >(100|64K)"),
        (2, "", "gemel volume import - $volume --confirm $volume <full.raw:(64K|70001)"),
        (
            3,
            "",
            "gemel snapshot create $volume@$day.0; gemel volume export $volume@$day.0 full.raw --force; \
             write $volume $range $pattern; gemel snapshot create $volume@$day.1; \
             gemel volume export $volume@$day.1 changes --since $day.0 --force; \
             gemel volume import full.raw $new_name; (|write $new_name (0|512K) 64K $pattern); \
             gemel volume import changes $new_name --incremental --confirm $new_name; read $new_name",
        ),
    ],
};

const THIRD_SITE: Subject = Subject {
    percent: 40,
    opening: "far: gemel remote token --name campus --address FAR-ADDRESS; gemel remote add dr TOKEN; \
              (gemel replication add db --to dr|gemel volume set db (|log) --label app=epr; \
              gemel policy add away --replicate-to dr --objective 15m (|--consistent on|--group-by app); \
              gemel policy attach away --label (app=epr|app=epr|platform=pve))",
    generators: &[
        (
            1,
            "CreateRemoteToken AddRemote RemoveRemote",
            "(|far: gemel remote remove campus|gemel remote remove dr); \
             far: gemel remote token --name campus --address FAR-ADDRESS; gemel remote add dr TOKEN",
        ),
        (
            1,
            "SetRemote SetRemoteObjective",
            "(far: gemel remote set campus (--keep 60days|--quota 500M|--objective 3h)|gemel remote set dr --bandwidth 50M)",
        ),
        (3, "AddReplication", "gemel replication add $volume (||$other) --to dr (|--every 1h)"),
        (4, "RunReplication", "write $sent $range $pattern; gemel replication run $sent (||--verify)"),
        (2, "SetReplication", "gemel replication (pause $sent|resume $sent|set $sent --every 30m)"),
        (
            2,
            "",
            "gemel remote set dr --bandwidth (2M|16K|16K); write $sent 0 1M random; gemel replication run $sent; \
             wait 100ms; write $sent 0 1M $pattern; gemel replication run $sent; gemel job wait replication:$sent; \
             gemel remote set dr --bandwidth 50M",
        ),
        (1, "", "write $sent $range $pattern; gemel replication run $sent --wait"),
        (2, "", "settle; note-time"),
        (
            3,
            "",
            "settle; (|gemel volume delete $volume --force; wait 5s); (|kill a); \
             far: gemel replication promote --label $label --confirm $label (||--at NOTED-TIME); far: read db; \
             far: gemel replication accept --label $label --from campus",
        ),
        (
            1,
            "RemoveReplication PruneReplicas",
            "gemel replication remove $sent; far: gemel replication prune campus --older-than 2000days --confirm campus",
        ),
        (2, "", "gemel policy set $policy --replicate-to (dr|dr|none)"),
        (2, "", "gemel volume set $volume --label $label"),
        (
            2,
            "",
            "far: gemel volume clone $sent rehearsal; far: read rehearsal; \
             far: gemel volume delete rehearsal --force --purge",
        ),
        (
            3,
            "StartRehearsal EndRehearsal",
            "settle; far: gemel replication rehearse --label app=epr; far: read db; far: write db $range $pattern; \
             write db $range $pattern; gemel replication run db; \
             (settle|kill far; settle|far: gemel replication rehearse --label app=epr|\
             far: gemel replication promote --label app=epr --confirm app=epr --partial; far: read db; \
             far: gemel replication accept --label app=epr --from campus); far: read db; \
             far: gemel replication rehearse --label app=epr --end --force; far: read db",
        ),
        (2, "", "(kill far|kill far 30ms|cut far|end-faults)"),
        (
            2,
            "PromoteReplica AcceptReplication ReverseReplication",
            "settle; far: gemel replication promote $sent --confirm $sent; far: read $sent; \
             far: write $sent $range $pattern; \
             (far: gemel replication accept $sent --from campus --confirm $sent|gemel replication accept $sent \
             --from dr --confirm $sent; (|far: gemel replication reverse $sent --confirm $sent; settle; \
             far: gemel replication run $sent; settle); gemel replication promote $sent --confirm $sent (|--partial); \
             gemel replication reverse $sent --confirm $sent; read $sent)",
        ),
        (
            2,
            "PromoteByLabel AcceptByLabel ReverseByLabel",
            "settle; far: gemel replication promote --label app=epr --confirm app=epr (|--partial); far: read db; \
             far: write db $range $pattern; \
             (far: gemel replication accept --label app=epr --from campus|gemel replication accept --label app=epr \
             --from dr; far: gemel replication reverse --label app=epr; settle; \
             gemel replication promote --label app=epr --confirm app=epr --partial; \
             far: gemel replication accept --label app=epr --from campus; gemel replication reverse --label app=epr; read db)",
        ),
        (
            3,
            "SwitchSite",
            "(||gemel snapshot schedule db --every 1h --keep 30; wait 2s; pass 2h); \
             settle; gemel replication switch --label app=epr --to dr --force; (write db $range $pattern|meanwhile); \
             far: gemel replication switch --label app=epr --from campus; (|kill far 30ms|cut far|meanwhile); settle; \
             far: read db; far: write db $range $pattern; \
             (|note-time|note-time|far: gemel snapshot schedule db --every 1h --keep 1; far: gemel replication run db --wait); \
             gemel replication switch --label app=epr --from dr; \
             far: gemel replication switch --label app=epr --to campus --force; settle; read db; \
             (|far: gemel replication promote --label app=epr --confirm app=epr --at NOTED-TIME; \
             far: gemel replication accept --label app=epr --from campus)",
        ),
    ],
};

const POLICIES: Subject = Subject {
    percent: 45,
    opening: "gemel policy add gold (--at 02:30|--every 1h) --keep 30 (|--protect-for 1day) (|--window 8h|--window \
              8h); gemel policy attach gold --label app=epr (|--label platform=pve)",
    generators: &[
        (1, "SetPolicy", "gemel policy add silver (--every 6h --keep 2|--window 4h) (|--consistent on)"),
        (
            4,
            "SetPolicy",
            "gemel policy set $policy ((|--every 1h) (--keep 40|--keep 40 --protect-for 1day)|--every 1h \
             --off|--window (8h|off)|--consistent (on|off))",
        ),
        (
            3,
            "AttachPolicy",
            "gemel policy attach $policy ($volume|--label $label|--label platform=(pve|k8s))",
        ),
        (2, "AttachPolicy", "gemel policy detach $policy ($volume|--label $label)"),
        (
            2,
            "",
            "gemel policy set $policy (--at 02:30,14:00|--at 03:00|--protect-for 0s|--group-by (app|app|none))",
        ),
        (2, "", "gemel volume set $volume (--label scratch=yes|--remove-label scratch)"),
        (1, "RemovePolicy", "gemel policy remove $policy"),
        (6, "SetVolume", "gemel volume set $volume (--label $label|--label $label|--remove-label app)"),
        (4, "", "note-point $volume"),
    ],
};

/// The requests of the Proxmox plugin and of `gemel initiator`.
const PROXMOX: Subject = Subject {
    percent: 35,
    opening: "pve: gemel host add one.pve iqn.2026-01.org.example:pve; \
              pve: gemel volume create vm-100 --size 1M",
    generators: &[
        (2, "", "pve: gemel volume (create $new_disk --size 1M|clone $disk $new_disk)"),
        (
            3,
            "",
            "pve: gemel volume delete $disk --force --deferred (|--purge); \
             (|pve: gemel volume create $disk --size 1M; write $disk 0 256K $pattern)",
        ),
        (
            3,
            "",
            "pve: gemel api GET /named-hosts/one.pve/luns; \
             pve: gemel access allow $disk host:one.pve --lun auto",
        ),
        (
            1,
            "ReleaseLuns",
            "pve: gemel access deny $disk host:one.pve; \
             pve: gemel api POST /named-hosts/one.pve/luns/release {\"luns\":[]}",
        ),
        (
            2,
            "",
            "pve: gemel snapshot create $disk@pve.$day; write $disk $range $pattern; \
             pve: gemel snapshot (rollback $disk@pve.$day --force --discard|delete $disk@pve.$day --deferred)",
        ),
        (1, "", "pve: gemel volume (resize $disk 2M|rename $disk $new_disk)"),
    ],
};

/// The requests of the Kubernetes driver.
const KUBERNETES: Subject = Subject {
    percent: 25,
    opening: "k8s-node: gemel host add one.k8s iqn.2026-01.org.example:k8s; \
              k8s: gemel volume create pvc-1 --size 2M --description claim",
    generators: &[
        (
            1,
            "SetFormatting",
            "k8s: gemel volume create $new_claim --size 2M; \
             k8s: gemel access allow $new_claim host:one.k8s --lun auto; \
             k8s-node: gemel api PUT /volumes/$new_claim/formatting {\"host\":\"one.k8s\"}; \
             k8s-node: gemel api PUT /volumes/$new_claim/formatting {}; write $new_claim 0 64K $pattern",
        ),
        (
            2,
            "",
            "k8s: gemel access allow $claim host:one.k8s --lun auto; \
             k8s-node: gemel api GET /named-hosts/one.k8s/luns; k8s: gemel access deny $claim host:one.k8s",
        ),
        (
            5,
            "",
            "k8s: gemel snapshot create $claim@csi.$day; k8s: gemel volume clone $claim@csi.$day $new_claim; \
             k8s: gemel snapshot delete $claim@csi.$day --deferred; \
             k8s: gemel volume delete $claim --deferred",
        ),
        (2, "", "k8s: gemel volume (resize $claim 3M|set $claim --label $label|delete $claim --deferred)"),
    ],
};

/// Hosts and access.
const HOSTS: Subject = Subject {
    percent: 30,
    opening: "gemel host add kvm1 iqn.2026-01.org.example:kvm1",
    generators: &[
        (
            1,
            "ChangeHost",
            "gemel host (add kvm2 nqn.2026-01.org.example:kvm2|set kvm1 --(add|remove) \
             iqn.2026-01.org.example:spare)",
        ),
        (1, "RemoveHost", "gemel host remove $host"),
        (4, "ChangeHostGroup", "gemel access group change servers --(add|add|add|remove) host:$host"),
        (1, "RemoveHostGroup", "gemel access group remove servers"),
        (
            4,
            "AllowAccess",
            "gemel access allow ($volume|$volume|$snapshot) (host:$host|group:servers) (|--lun auto) \
             (||--read-only)",
        ),
        (2, "DenyAccess", "gemel access deny $volume (host:$host|host:io) (|--release-lun)"),
        (
            2,
            "SetChap ClearChap",
            "gemel access chap set host:$host --secret-file secret; (|gemel access chap clear host:$host)",
        ),
        (
            1,
            "",
            "gemel host add late iqn.2026-01.org.example:late; gemel access allow $volume host:late --lun auto; \
             (|gemel access chap set host:late --secret-file secret); knock $volume; \
             gemel access deny $volume host:late; gemel host remove late",
        ),
        (1, "AcknowledgeHost", "gemel host acknowledge host:$host (||--undo)"),
        (1, "ClearReservations", "gemel reservation clear $volume --confirm $volume"),
    ],
};

/// Full pools, quotas and compression.
const SPACE: Subject = Subject {
    percent: 25,
    opening: "gemel volume create bulk --size 36M --compress (on|off); write bulk 0 12M text",
    generators: &[
        (6, "", "write bulk (0|12M|24M) 12M (text|text|text|random|zeros)"),
        (
            3,
            "",
            "gemel pool expand NEW-DISK NEW-DISK --fast --node $node --yes; gemel volume move bulk --to $node; \
             gemel volume set bulk --tier fast; write bulk 0 (4M|24M|24M) random; settle",
        ),
        (3, "CompressPool", "gemel pool compress"),
        (
            2,
            "",
            "gemel snapshot create bulk@$day; write bulk 0 36M zeros; \
             gemel snapshot (rollback bulk@$day --confirm bulk --force|delete bulk@$day)",
        ),
        (4, "SetVolume", "gemel volume set $volume (--quota (1M|1M|0)|--reserve (2M|0))"),
        (
            1,
            "ChangeSettings",
            "gemel cluster set (--compress (on|off)|--space-warning 75 --space-error 85|--resync-reserve \
             (on|off))",
        ),
        (2, "", "follow-advice"),
    ],
};

/// Machines and links.
const MACHINES: Subject = Subject {
    percent: 45,
    opening: "",
    generators: &[
        (3, "", "(kill|kill|stop|pause) (a|b|a|b|w)"),
        (
            2,
            "",
            "kill $node (5|20|60)ms; \
             (write $volume 0 1M $pattern|gemel snapshot rollback $snapshot --confirm $volume --force|gemel \
             snapshot create $volume $other@$day|gemel volume move $volume --to (a|b))",
        ),
        (
            1,
            "",
            "gemel snapshot create $volume,$other@$day; write $volume $range $pattern; \
             write $other $range $pattern; kill $node (5|20|60)ms; \
             gemel snapshot rollback $volume,$other@$day --confirm 2 --force",
        ),
        (2, "", "cut (a|b|a b|$node w)"),
        (3, "", "end-faults"),
        (1, "", "power-failure"),
        (1, "", "fail-system-disk $node; write $volume $range $pattern; end-faults"),
        (1, "ShutdownNode ShutdownCluster", "gemel (node shutdown $node --yes|cluster shutdown)"),
        (1, "SetMaintenance", "gemel node maintenance on $node --yes"),
        (1, "CreateJoinToken ReplaceMember RemoveMember", "replace (a|b|a|b|w) (|after-removal)"),
        (1, "", "misconfigure $node (certificate|hook|syslog|congestion-control|nothing)"),
    ],
};

const DISKS: Subject = Subject {
    percent: 35,
    opening: "",
    generators: &[
        (6, "", "damage $node (rot|misdirected|rows|map) (0|1|2|3); (|read $volume)"),
        (2, "", "lose-disks $node"),
        (2, "FailDisk", "gemel disk fail (0|1|2|3) --node $node"),
        (1, "ReplaceDisk", "gemel disk replace (0|1|2|3) NEW-DISK --node $node"),
        (
            1,
            "ChangeSpare",
            "gemel disk spare add NEW-DISK --node $node; (|gemel disk spare remove LAST-DISK --node $node)",
        ),
        (1, "ExpandPool", "gemel pool expand NEW-DISK (|--parity 2|NEW-DISK --fast) --node $node --yes"),
        (
            1,
            "ControlScrub SetRebuildPriority",
            "gemel pool (scrub (start|stop)|rebuild-priority (low|high)) --node $node",
        ),
        (1, "VerifyVolume", "gemel volume verify $volume"),
        (1, "", "follow-advice"),
    ],
};

/// Users, alerts and settings.
const ADMINISTRATION: Subject = Subject {
    percent: 15,
    opening: "gemel user add anne --role operator --link",
    generators: &[
        (2, "AddUser RemoveUser", "gemel user remove anne; gemel user add anne --role viewer --link"),
        (
            2,
            "SetUserRole SetPassword RemoveSecondFactor",
            "gemel user (role anne (viewer|administrator)|password anne --link|reset-totp anne)",
        ),
        (
            1,
            "CreateApiToken RemoveApiToken SetScope",
            "gemel user token create anne $day; (|gemel user token remove anne $day); \
             gemel user scope set platform=pve --max-volumes 6",
        ),
        (
            1,
            "CreateAdministrator RevokeAdministrator",
            "gemel cluster administrator add $day $day.pem; gemel cluster administrator revoke $day",
        ),
        (
            2,
            "SetAlert TestAlerts RemoveAlert",
            "gemel alert add webhook --url DEAD-URL; gemel alert test; (|gemel alert remove webhook)",
        ),
        (1, "GetBackup", "gemel cluster backup $day.backup"),
        (1, "SetRoom", "gemel node room (a|b|w) (east|west)"),
        (1, "ChangeSettings", "gemel cluster set (--rebalance (on|off)|--resync-limit (0|20M))"),
        (2, "SetVolumeHome RebalanceVolumes", "gemel volume (home $volume (a|b|none)|rebalance)"),
    ],
};
