//! Derives from the control state what hosts may do with a volume.

use gemel_base::nqn::is_nqn;
use gemel_base::units::Version;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_scsi::write_access::WriteAccess;

/// What hosts may do with a volume. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeAccess {
    /// The initiators that may use it, by its protocol. `*` matches all iSCSI initiators.
    pub allowed: Vec<String>,
    /// Who may write, unless all of them may.
    pub write_access: Option<WriteAccess>,
    /// The snapshot that they read instead of the current contents.
    pub pinned: Option<Version>,
}

pub fn volume_access(state: &ControlState, record: &VolumeRecord) -> VolumeAccess {
    let Restrictions { is_closed, is_read_only, pinned } = Restrictions::of(state, record);
    let write_access = match is_read_only {
        true => Some([("*".to_owned(), false)].into()),
        false => (!record.read_only.is_empty()).then(|| state.write_access(record)),
    };
    VolumeAccess {
        allowed: state
            .let_in(record)
            .into_iter()
            .filter(|name| !is_closed && is_nqn(name) == record.is_nvme)
            .collect(),
        write_access,
        pinned,
    }
}

/// Whether a volume has the same access in two states that have the same hosts. This is much cheaper than deriving it.
pub fn has_same_access(before: (&ControlState, &VolumeRecord), now: (&ControlState, &VolumeRecord)) -> bool {
    let has_same_list = std::ptr::eq(before.1, now.1)
        || (&before.1.access, &before.1.read_only) == (&now.1.access, &now.1.read_only);
    has_same_list
        && before.1.redundancy == now.1.redundancy
        && Restrictions::of(before.0, before.1) == Restrictions::of(now.0, now.1)
}

/// What applies to a volume besides its access list.
#[derive(PartialEq)]
struct Restrictions {
    is_closed: bool,
    is_read_only: bool,
    pinned: Option<Version>,
}

impl Restrictions {
    fn of(state: &ControlState, record: &VolumeRecord) -> Self {
        let replication = state.replication(record.id);
        let pinned = replication.and_then(|replication| Some(replication.shown()?.version));
        let has_no_point =
            replication.is_some_and(|replication| replication.is_read_only()) && pinned.is_none();
        let is_leaving = state.is_closed_by_switch(record.id);
        let is_closed = record.is_being_imported() || record.is_deleted() || has_no_point || is_leaving;
        Self {
            is_closed,
            is_read_only: record.is_replica() || is_leaving || state.is_outdated(record.id),
            pinned,
        }
    }
}
