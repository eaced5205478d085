//! Keeps the sources of migrations attached to the pool. What this node cannot read itself, it gets from the other node.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tonic::transport::Channel;

use super::Migrations;
use crate::control::Refusal;
use crate::control::core::has_copy;
use gemel_base::sync::Mutex;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::MigrationSettings;
use gemel_jobs::migration::running;
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::Request;
use gemel_node::engine::{EngineError, Following, View};
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{GetSourceDataRequest, SourceData};
use gemel_source::{Condition, Source};
use gemel_store_api::source::{ForeignDisk, MAX_READ_BLOCKS, SourceError, SourceFuture};

/// A source that this node uses.
pub(super) struct Attached {
    /// Those with which it was opened.
    settings: MigrationSettings,
    pub(super) source: Result<Source, Message>,
    /// Whether the other node has read it for this one at the last check.
    is_relayed: bool,
}

/// The connection to the other node, while this one lacks a source.
pub(in crate::control) type Relay = Arc<Mutex<Option<ManagementClient<Channel>>>>;

/// A source, read directly or else through the other node.
#[derive(Clone)]
pub(crate) struct SourcePaths {
    volume: VolumeId,
    own: Source,
    relay: Relay,
    accepts_copy: bool,
}

impl Migrations {
    /// Waits briefly for [`Self::attach_sources`]. Until then, the pool does not list what it has of the volume.
    pub(super) async fn until_attached(&self, volume: VolumeId) -> Result<(), Refusal> {
        let is_awaited = || {
            self.wanted(&self.core.state()).contains_key(&volume)
                && !self.sources.lock().contains_key(&volume)
        };
        for _ in (0..50).take_while(|_| is_awaited()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let failure = self.sources.lock().get(&volume).and_then(|attached| attached.source.clone().err());
        failure.map_or(Ok(()), |reason| Err(Refusal::Broken(reason)))
    }

    /// Opens and closes sources as the control state says.
    pub(crate) async fn attach_sources(&self) -> Result<(), Refusal> {
        let state = self.core.state();
        let wanted = self.wanted(&state);
        let ended = Vec::from_iter(self.sources.lock().keys().copied().filter(|id| !wanted.contains_key(id)));
        for volume in ended {
            self.sources.lock().remove(&volume);
            self.attach(volume).await?;
            self.report_end(volume);
        }
        for (volume, settings) in wanted {
            let is_open = |attached: &Attached| {
                attached.source.is_ok()
                    && (&attached.settings.address, &attached.settings.chap, &attached.settings.identity)
                        == (&settings.address, &settings.chap, &settings.identity)
                    && (&attached.settings.mutual_chap, attached.settings.trusts_holes)
                        == (&settings.mutual_chap, settings.trusts_holes)
            };
            if !self.sources.lock().get(&volume).is_some_and(is_open) {
                let access = self.access(settings).await.map_err(|refusal| refusal.to_message());
                let source = access.map(|access| Source::open(access, settings.identity.clone()));
                self.sources
                    .lock()
                    .insert(volume, Attached { settings: settings.clone(), source, is_relayed: false });
                self.attach(volume).await?;
            }
        }
        Ok(())
    }

    /// Finds out which of the sources that this node lacks the other can read.
    pub(crate) async fn check_relays(&self, others: Option<&PeerClients>) -> Result<(), tonic::Status> {
        let is_lacking = |paths: &SourcePaths| matches!(paths.own.condition(), Condition::Unavailable(_));
        let lacking = Vec::from_iter(
            self.wanted(&self.core.state()).keys().filter_map(|id| self.paths(*id, false)).filter(is_lacking),
        );
        let answers = join_all(lacking.iter().map(|paths| paths.ask_other(0..0))).await;
        for (own, answer) in lacking.iter().zip(&answers) {
            self.sources
                .lock()
                .entry(own.volume)
                .and_modify(|attached| attached.is_relayed = answer.is_some());
        }
        let other = others
            .and_then(|others| Some((others, others.names().find(|node| self.core.is_reachable(node))?)));
        match other.filter(|_| !lacking.is_empty()) {
            Some(_) if answers.iter().any(Option::is_some) => {}
            Some((others, node)) => *self.relay.lock() = Some(others.client(node).await?),
            None => *self.relay.lock() = None,
        }
        Ok(())
    }

    /// Reads for the other node, from the source or else from this node's copy.
    pub async fn source_data(&self, request: GetSourceDataRequest) -> Result<SourceData, Refusal> {
        let (volume, first, state) = (VolumeId(request.volume_id), request.first_block, self.core.state());
        let (blocks, unavailable) = (first..first.saturating_add(request.blocks), || {
            Refusal::Impossible(message!("migration-source-not-here"))
        });
        let own = state
            .migration(volume)
            .filter(|migration| request.blocks <= MAX_READ_BLOCKS && blocks.end <= migration.blocks());
        let settings = &own.ok_or_else(unavailable)?.settings;
        let source =
            self.paths(volume, false).map(|paths| paths.own).filter(|source| match source.condition() {
                Condition::Shared(sign) => request.accepts_copy || settings.accepts_user(&sign),
                condition => condition == Condition::Ready,
            });
        let read = match source {
            Some(source) if blocks.is_empty() => {
                return Ok(SourceData {
                    zeros_until: source.zeros(first).await.unwrap_or(first),
                    ..Default::default()
                });
            }
            Some(source) => source.data(blocks).await,
            None if request.accepts_copy && !blocks.is_empty() => {
                match self.data_plane.ask(|reply| Request::Read(volume, View::Copied, blocks, reply)).await {
                    Err(EngineError::Snapshot(_)) => Err(SourceError::Medium),
                    copy => Ok(copy?.pop().ok_or_else(unavailable)?),
                }
            }
            None => return Err(unavailable()),
        };
        match read {
            Err(SourceError::Unavailable(reason)) => Err(Refusal::Impossible(reason)),
            read => Ok(SourceData {
                unreadable: read.is_err(),
                data: read.unwrap_or_default().into(),
                zeros_until: 0,
            }),
        }
    }

    /// The state of a source, by either path.
    pub(crate) fn condition(&self, volume: VolumeId) -> Condition {
        let (state, sources) = (self.core.state(), self.sources.lock());
        let is_current = |attached: &&Attached| {
            state.migration(volume).is_some_and(|now| now.settings.identity == attached.settings.identity)
        };
        let Some(own) = sources.get(&volume).filter(is_current) else { return Condition::Opening };
        match own.source.as_ref().map(Source::condition) {
            Ok(Condition::Unavailable(_)) if own.is_relayed => Condition::Ready,
            condition => condition.unwrap_or_else(|reason| Condition::Unavailable(reason.clone())),
        }
    }

    /// The paths to a source. A comparison must not accept the other node's copy in its place.
    pub(crate) fn paths(&self, volume: VolumeId, accepts_copy: bool) -> Option<SourcePaths> {
        let own = self.sources.lock().get(&volume)?.source.clone().ok()?;
        Some(SourcePaths { volume, own, relay: self.relay.clone(), accepts_copy })
    }

    /// The migrations in which this node takes part.
    pub(super) fn wanted<'a>(&self, state: &'a ControlState) -> BTreeMap<VolumeId, &'a MigrationSettings> {
        running(state)
            .filter(|(record, _)| has_copy(record, &self.core.node))
            .map(|(record, migration)| (record.id, &migration.settings))
            .collect()
    }

    async fn attach(&self, volume: VolumeId) -> Result<(), Refusal> {
        let source = self.paths(volume, true).map(|paths| Box::new(paths) as _);
        self.data_plane
            .follow(Following { sources: vec![(volume, source)], ..Following::default() })
            .await
            .map(drop)
    }
}

impl SourcePaths {
    /// `None` if this node has the source itself, or the other cannot help.
    async fn ask_other(&self, blocks: Range<u64>) -> Option<SourceData> {
        let mut other = self
            .relay
            .lock()
            .clone()
            .filter(|_| matches!(self.own.condition(), Condition::Unavailable(_)))?;
        let count = blocks.end - blocks.start;
        let request = GetSourceDataRequest {
            volume_id: self.volume.0,
            first_block: blocks.start,
            blocks: count,
            accepts_copy: self.accepts_copy,
        };
        let answer = tokio::time::timeout(RELAY_TIMEOUT, other.get_source_data(forwarded(request)))
            .await
            .ok()?
            .ok()?
            .into_inner();
        (answer.unreadable || answer.data.len() == count as usize * BLOCK_SIZE).then_some(answer)
    }
}

impl ForeignDisk for SourcePaths {
    fn read(&self, blocks: Range<u64>) -> SourceFuture<Bytes> {
        let paths = self.clone();
        Box::pin(async move {
            let answer = match paths.ask_other(blocks.clone()).await {
                Some(answer) => answer,
                None => match paths.own.read(blocks.clone()).await {
                    // It may have been lost just now.
                    Err(error @ SourceError::Unavailable(_)) => paths.ask_other(blocks).await.ok_or(error)?,
                    read => return read,
                },
            };
            if answer.unreadable { Err(SourceError::Medium) } else { Ok(answer.data.into()) }
        })
    }

    fn zeros_until(&self, block: u64) -> SourceFuture<u64> {
        let paths = self.clone();
        Box::pin(async move {
            match paths.own.condition() {
                Condition::Unavailable(_) => {
                    Ok(paths.ask_other(block..block).await.map_or(block, |answer| answer.zeros_until))
                }
                _ => paths.own.zeros_until(block).await,
            }
        })
    }
}

const RELAY_TIMEOUT: Duration = Duration::from_secs(30);
