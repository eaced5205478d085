//! The state of replicas and of their connections, with reasons as text.

use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;

use crate::base::runtime::LocalBoxFuture;
use crate::base::units::{Version, VolumeId};
use crate::cluster::lease::StoreHealth;
use crate::cluster::state::Command;
use crate::cluster::state::volume::VolumeRecord;
use crate::convert::{adapt, convert, counterparts, message_of};
use crate::mirror::ResyncProgress;
use crate::pair::ReplicaState;
use crate::peer::hello::LocalIdentity;
use crate::peer::settings::PeerAddress;
use crate::peer::tls::Keys;
use crate::volume::snapshot::SnapshotRecord;
use gemel_message::Message;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    pub state: ReplicaState,
    pub epoch: u32,
    pub resync: Option<ResyncProgress>,
    pub kept_state: Option<(Version, SnapshotRecord)>,
    pub problem: Option<String>,
    pub has_lost_writes: bool,
    pub replica_trouble: Option<String>,
}

counterparts!(struct ReplicaReport = gemel_pair::ReplicaReport, {
    state, epoch, resync, kept_state, problem, has_lost_writes, replica_trouble,
});

pub trait ClusterContext {
    fn propose(&self, command: Command);
    fn has_lease(&self) -> bool;
    fn may_learn(&self) -> bool;
    fn is_peer_alive(&self) -> bool;
    fn stores(&self) -> (StoreHealth, StoreHealth);
    fn peer_trouble(&self) -> String;
    fn promised(&self, volume: VolumeId) -> u32;
    fn save_promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool>;
    fn event(&self, volume: &VolumeRecord, message: String);
}

adapt!(|context: Rc<dyn ClusterContext>| -> Rc<dyn gemel_pair::ClusterContext> { Rc::new(Context(context)) });

struct Context(Rc<dyn ClusterContext>);

impl gemel_pair::ClusterContext for Context {
    // The released context finds the reason in the command.
    fn explain_epoch(&self, _: VolumeId, _: &Message) {}

    fn propose(&self, command: gemel_cluster::state::Command) {
        self.0.propose(convert(command));
    }

    fn has_lease(&self) -> bool {
        self.0.has_lease()
    }

    fn may_learn(&self) -> bool {
        self.0.may_learn()
    }

    fn is_peer_alive(&self) -> bool {
        self.0.is_peer_alive()
    }

    fn stores(&self) -> (StoreHealth, StoreHealth) {
        self.0.stores()
    }

    fn peer_trouble(&self) -> Message {
        convert(self.0.peer_trouble())
    }

    fn promised(&self, volume: VolumeId) -> u32 {
        self.0.promised(volume)
    }

    fn save_promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        self.0.save_promise(volume, epoch)
    }

    fn event(&self, volume: &gemel_cluster::state::volume::VolumeRecord, message: Message) {
        self.0.event(&VolumeRecord::of(volume), convert(message));
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorStatus {
    pub to_peer: DirectionStatus,
    pub from_peer: DirectionStatus,
}

counterparts!(struct MirrorStatus = gemel_mirror_stream::MirrorStatus, {
    to_peer, from_peer,
});

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectionStatus {
    pub address: Option<String>,
    pub reason: String,
    pub is_refused: bool,
}

counterparts!(struct DirectionStatus = gemel_mirror_stream::DirectionStatus, {
    address, reason, is_refused,
});

pub type RejectionCallback = Arc<dyn Fn(&'static str, &str) + Send + Sync>;

pub struct MirrorSetup {
    pub introduction: LocalIdentity,
    pub keys: Keys,
    pub peer: PeerAddress,
    pub listeners: Vec<TcpListener>,
    pub tell_refused: RejectionCallback,
}

counterparts!(struct MirrorSetup = gemel_mirror_stream::MirrorSetup, {
    introduction, keys, peer, listeners, tell_refused,
});

adapt!(|tell: RejectionCallback| -> gemel_mirror_stream::RejectionCallback {
    Arc::new(move |service, reason| tell(service, &convert::<_, String, _>(reason.clone())))
});
adapt!(|tell: gemel_mirror_stream::RejectionCallback| -> RejectionCallback {
    Arc::new(move |service, reason| tell(service, &message_of(reason)))
});
