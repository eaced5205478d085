//! A member's keys, log and backups, with the released control state.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::{client, server};
use tonic::transport::{ClientTlsConfig, ServerTlsConfig};

use super::control_state::ControlState;
use crate::cluster::name::{ClusterName, NodeName};
use crate::cluster::quorum::SeatKind;
use crate::cluster::state::ClusterUuid;
use crate::cluster::state::node::KeyFingerprint;
use crate::convert::channels::relayed;
use crate::convert::{adapt, convert, forward, stored_as};
use crate::peer::authority::Authority;
use crate::peer::backup::BackupError;
use crate::peer::quorum::QuorumError;
use crate::peer::settings::PeerAddress;
use crate::peer::tls::{Caller, CallerError, KeysError};
use gemel_peer::{backup, quorum, tls};

#[derive(Clone)]
pub struct Keys {
    /// Follows the control state through a relay, and so a moment later.
    relayed: tls::Keys,
    known: Option<watch::Receiver<Arc<ControlState>>>,
}

adapt!(|relayed: tls::Keys| -> Keys { Keys { relayed, known: None } });
adapt!(|keys: Keys| -> tls::Keys { keys.relayed });

impl Keys {
    pub fn load(directory: &Path, cluster: ClusterUuid) -> Result<Self, KeysError> {
        tls::Keys::load(directory, cluster).map(convert)
    }

    #[must_use]
    pub fn knowing(self, state: watch::Receiver<Arc<ControlState>>) -> Self {
        Self { relayed: self.relayed.knowing(convert(state.clone())), known: Some(state) }
    }

    forward! {
        product:
        fn own_key(&self) -> &KeyFingerprint;
        fn server(&self) -> ServerTlsConfig;
        fn server_with_guests(&self) -> ServerTlsConfig;
        fn client(&self, member: &NodeName) -> ClientTlsConfig;
    }

    forward! {
        current:
        fn caller(&self, certificates: Option<&[CertificateDer<'static>]>) -> Result<Caller, CallerError>;
        fn check_caller(
            &self, certificates: Option<&[CertificateDer<'static>]>, member: &NodeName, kind: SeatKind
        ) -> Result<KeyFingerprint, CallerError>;
    }

    pub async fn encrypt<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        member: &NodeName,
        kind: SeatKind,
        stream: S,
    ) -> io::Result<client::TlsStream<S>> {
        relayed().await;
        self.relayed.encrypt(member, kind, stream).await
    }

    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<server::TlsStream<S>> {
        self.relayed.accept(stream).await
    }

    pub(crate) fn product(&self) -> &tls::Keys {
        &self.relayed
    }

    /// The product's keys with the present state, so that a revocation holds as soon as it is sent.
    fn current(&self) -> tls::Keys {
        let keys = self.relayed.clone();
        match &self.known {
            Some(known) => keys.knowing(watch::channel(convert(known.borrow().clone())).1),
            None => keys,
        }
    }
}

pub struct Backup {
    pub cluster: ClusterName,
    pub uuid: ClusterUuid,
    pub members: Vec<PeerAddress>,
    /// Has the rest. A caller may have changed the fields above.
    original: backup::Backup,
}

adapt!(|original: backup::Backup| -> Backup {
    let (cluster, uuid, members) = (original.cluster.clone(), original.uuid, original.members.clone());
    Backup { cluster, uuid, members, original }
});

stored_as!(Backup, backup::Backup);

impl Backup {
    pub fn new(
        state: &ControlState,
        members: Vec<PeerAddress>,
        authority: &Authority,
    ) -> Result<Self, BackupError> {
        backup::Backup::new(state.product(), members, authority).map(convert)
    }

    pub fn decode(text: &str) -> Result<Self, BackupError> {
        backup::Backup::decode(text).map(convert)
    }

    forward! {
        product:
        fn encode(&self) -> Result<String, BackupError>;
        fn authority(&self) -> Result<Authority, BackupError>;
    }

    pub fn state(&self) -> Result<ControlState, BackupError> {
        self.product().state().map(convert)
    }

    fn product(&self) -> backup::Backup {
        let mut backup = self.original.clone();
        (backup.cluster, backup.uuid, backup.members) =
            (self.cluster.clone(), self.uuid, self.members.clone());
        backup
    }
}

pub fn found(
    directory: &Path,
    name: &NodeName,
    cluster: ClusterUuid,
    state: &ControlState,
) -> Result<(), QuorumError> {
    quorum::found(directory, name, cluster, state.product())
}

pub fn saved_state(directory: &Path, name: &NodeName) -> Result<Option<Arc<ControlState>>, QuorumError> {
    quorum::saved_state(directory, name).map(convert)
}
