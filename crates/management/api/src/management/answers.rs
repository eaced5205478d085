//! Answers what a plan asks of the other node, of remotes and sources, and of this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use futures::{StreamExt, TryStreamExt};

use super::*;
use crate::replication::links;
use gemel_authentication::key::Key;
use gemel_cluster::name::{UserName, VolumeName};
use gemel_cluster::state::Rejection;
use gemel_cluster::state::migration::MigrationSettings;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::user::PasswordHash;
use gemel_control::accounts::password;
use gemel_control::control::random_failed;
use gemel_jobs::{Action, Job};
use gemel_migration::{StepError, Survey};
use gemel_model::facts::Facts;
use gemel_node::config::Config;
use gemel_node::own_addresses::expand_portals;
use gemel_node::pairing;
use gemel_peer::authority::Authority;
use gemel_peer::remote::token::PairingToken;
use gemel_peer::settings::with_port;
use gemel_plan::groups::Source;
use gemel_plan::questions::Site;
use gemel_plan::replication::remotes::checked_addresses;
use gemel_replication::recovery::Selection;
use gemel_replication::{Failure, FailureKind, Finding, Inquiry};
use gemel_source::{Condition, Description};

impl Site for ManagementService {
    async fn reports(&self) -> Result<Arc<Facts>, Refusal> {
        Ok(self.facts().await.into())
    }

    async fn other_pool(&self) -> Result<Option<messages::Pool>, Refusal> {
        Ok(self.peer_pool().await)
    }

    async fn other_members(&self) -> Result<Vec<messages::Member>, Refusal> {
        Ok(self.ask_other(messages::GetClusterRequest {}).await.unwrap_or_default().members)
    }

    async fn other_verification(
        &self,
        volume: VolumeName,
    ) -> Result<Option<messages::Verification>, Refusal> {
        Ok(self.ask_other(messages::GetVerificationRequest { name: volume.to_string() }).await)
    }

    async fn stop_warning(&self, node: NodeName) -> Result<Message, Refusal> {
        self.refresh_hosts().await;
        Ok(self.control.hosts.stop_warning(&self.control.core.state(), &node))
    }

    async fn connections(&self) -> Result<Arc<BTreeMap<String, BTreeMap<NodeName, u32>>>, Refusal> {
        self.refresh_hosts().await;
        Ok(self.control.hosts.sessions_by_node().into())
    }

    async fn sessions(&self, volumes: BTreeSet<VolumeId>) -> Result<BTreeMap<VolumeId, u64>, Refusal> {
        if volumes.is_empty() {
            Ok(BTreeMap::new())
        } else {
            self.count_sessions(&volumes).await.map_err(refusal)
        }
    }

    async fn tied_volumes(&self) -> Result<BTreeSet<VolumeId>, Refusal> {
        Ok(self.control.hosts.tied_volumes(&self.control.core.state()))
    }

    async fn loads(&self) -> Result<Vec<messages::IoLoad>, Refusal> {
        let wanted = messages::GetLoadRequest { seconds: LOAD_SECONDS, ..Default::default() };
        Ok(self.get_load(Request::new(wanted)).await.map_err(refusal)?.into_inner().volumes)
    }

    async fn set_aside(
        &self,
        volume: VolumeName,
    ) -> Result<(Vec<messages::Snapshot>, Option<NodeName>), Refusal> {
        Ok(self.set_aside_snapshots(volume.as_str()).await)
    }

    async fn reclaim_space(&self) -> Result<(), Refusal> {
        // If this fails, the pool stays short of space.
        self.control.volumes.reclaim_space().await.or(Ok(()))
    }

    async fn drop_unused_snapshots(&self, volume: VolumeId) -> Result<(), Refusal> {
        let name = self
            .control
            .core
            .state()
            .volume_by_id(volume)
            .ok_or(Rejection::NoSuchVolumeId(volume))?
            .name
            .clone();
        // If this fails, a new one gets another name.
        self.control.snapshots.drop_unused_clone_snapshots(volume, &name).await.or(Ok(()))
    }

    async fn await_imports(&self, volumes: Vec<VolumeId>) -> Result<(), Refusal> {
        self.control.snapshots.wait_for_imports(&volumes).await;
        Ok(())
    }

    async fn is_importing(&self, volume: VolumeName) -> Result<bool, Refusal> {
        let name = format!("import:{volume}");
        let has_stream = async || self.job_named(&name, "").await.is_ok_and(|job| job.total_bytes > 0);
        let ended = async {
            while has_stream().await {
                tokio::time::sleep(STREAM_END_WAIT / 100).await;
            }
        };
        Ok(tokio::time::timeout(STREAM_END_WAIT, ended).await.is_err())
    }

    async fn snapshots_named(
        &self,
        volumes: Vec<String>,
        name: String,
    ) -> Result<Vec<messages::Snapshot>, Refusal> {
        let list = |volume| {
            self.list_snapshots(Request::new(messages::ListSnapshotsRequest { volume, ..Default::default() }))
        };
        let lists: Vec<_> = futures::stream::iter(volumes)
            .map(list)
            .buffered(LISTS_AT_ONCE)
            .map_ok(|listed| listed.into_inner().snapshots.into_iter().find(|snapshot| snapshot.name == name))
            .try_collect()
            .await
            .map_err(refusal)?;
        Ok(lists.into_iter().flatten().collect())
    }

    async fn group_sources(&self, wanted: messages::GetGroupSourcesRequest) -> Result<Vec<Source>, Refusal> {
        self.control.groups.sources(&wanted, (*self.others).as_ref()).await
    }

    async fn allocation(&self, volume: VolumeName) -> Result<messages::Allocation, Refusal> {
        self.control.imports.allocation(volume.as_str()).await
    }

    async fn job(&self, name: String, action: Action) -> Result<Job, Refusal> {
        self.control.jobs.check(&name, action).await
    }

    async fn new_key(&self) -> Result<Key, Refusal> {
        Key::random().map_err(random_failed)
    }

    async fn new_secret(&self) -> Result<[u8; 16], Refusal> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map(|()| secret).map_err(random_failed)
    }

    async fn password_hash(&self, password: String) -> Result<PasswordHash, Refusal> {
        password::hash(&password).await
    }

    async fn count_token_change(&self, user: UserName, asking: Role) -> Result<(), Refusal> {
        self.control.users.count_token_change(&user, asking)
    }

    async fn time_zone(&self) -> Result<Option<String>, Refusal> {
        Ok(jiff::tz::TimeZone::system().iana_name().map(str::to_owned))
    }

    async fn config(&self) -> Result<Arc<Config>, Refusal> {
        Ok(self.control.config.clone().into())
    }

    async fn check_authority(&self) -> Result<(), Refusal> {
        let loaded =
            self.control.config.pair.as_ref().map(|pair| Authority::load(&pair.tls_dir, pair.cluster_uuid));
        loaded.transpose().map(drop).map_err(|error| Refusal::Impossible(error.to_message()))
    }

    async fn pairing(&self, request: messages::FormPairRequest) -> Result<([NodeName; 2], PathBuf), Refusal> {
        let pair = self.control.operation.new_pair(&self.control.config, &request)?;
        Ok((
            [0, 1].map(|index| pair.settings.peers[index].name.clone()),
            pairing::section_path(&self.control.config.state_dir),
        ))
    }

    async fn check_unpairing(&self) -> Result<(), Refusal> {
        pairing::single_state(&self.control.config, &self.control.core.state())
            .map_err(Refusal::Impossible)?;
        self.control.operation.check_restart()
    }

    async fn source_disks(
        &self,
        request: messages::MigrateVolumeRequest,
    ) -> Result<Option<Vec<Message>>, Refusal> {
        self.control.migrations.list_disks(&request).await
    }

    async fn describe_source(&self, settings: MigrationSettings) -> Result<Description, Refusal> {
        self.control.migrations.describe(&settings).await
    }

    async fn other_source(
        &self,
        settings: MigrationSettings,
    ) -> Result<Result<Vec<Message>, Message>, Refusal> {
        let Some(node) = self.names_of_others().next() else { return Ok(Ok(Vec::new())) };
        let settings = serde_json::to_vec(&settings).expect("plain values always encode");
        match self.send(&node, messages::CheckSourceRequest { settings }).await {
            Err(status) if super::migrations::is_source_unreachable(&status) => {
                Ok(Err(error::message(&status)))
            }
            checked => {
                let lines =
                    checked.map_err(refusal)?.into_iter().flat_map(|answer| answer.into_inner().lines);
                Ok(Ok(lines.map(|line| gemel_rpc::text::decode(&line.message, &line.message_text)).collect()))
            }
        }
    }

    async fn compare_source(
        &self,
        volume: VolumeId,
        settings: MigrationSettings,
    ) -> Result<Result<u64, StepError>, Refusal> {
        self.control.migrations.compare(volume, &settings).await
    }

    async fn survey(&self, volume: VolumeId) -> Result<(Arc<Survey>, Condition), Refusal> {
        self.control.migrations.survey(volume).await
    }

    async fn remote_key(&self) -> Result<Option<KeyFingerprint>, Refusal> {
        match self.control.core.state().remote_identity() {
            Some(_) => Ok(self
                .control
                .remotes
                .remote_identity()
                .await
                .ok()
                .map(|identity| identity.fingerprint().clone())),
            None => Ok(None),
        }
    }

    async fn selection(&self, wanted: messages::GetRecoveryPlanRequest) -> Result<Selection, Refusal> {
        self.select(&wanted).await
    }

    async fn returning(
        &self,
        wanted: messages::GetRecoveryPlanRequest,
        may_mix_points: bool,
    ) -> Result<(Selection, Option<Message>), Refusal> {
        Ok(self.limit_to_failback(Selection { may_mix_points, ..self.select(&wanted).await? }).await)
    }

    async fn inquiry(&self, inquiry: Inquiry) -> Result<Result<Finding, Failure>, Refusal> {
        match self.replication.call(async |replicator| Ok(replicator.inquire(inquiry).await)).await? {
            Err(failure) if failure.kind == FailureKind::Link => Err(failure.into()),
            finding => Ok(finding),
        }
    }

    async fn changing_inquiry(&self, inquiry: Inquiry) -> Result<Result<Finding, Failure>, Refusal> {
        self.inquiry(inquiry).await
    }

    async fn listen(&self, addresses: Vec<String>) -> Result<(Vec<String>, KeyFingerprint), Refusal> {
        let listening = self.replication.listen().await?;
        let port = listening
            .first()
            .ok_or_else(|| Refusal::Impossible(message!("replication-port-disabled")))?
            .port();
        let mut addresses = addresses;
        if addresses.is_empty() {
            let own = expand_portals(&listening).into_iter().map(|(address, _)| address.to_string());
            let peers = self
                .others
                .iter()
                .flat_map(|others| others.names().flat_map(|name| others.addresses(name.as_str())));
            let with_own_port =
                |address| Some(format!("{}:{port}", with_port(address, port).rsplit_once(':')?.0));
            addresses =
                own.take(4).chain(peers.map(String::as_str).filter_map(with_own_port).take(4)).collect();
        }
        if addresses.is_empty() {
            addresses.push("localhost".to_owned());
        }
        Ok((
            checked_addresses(&addresses, port)?,
            self.control.remotes.identity_for_pairing().await?.fingerprint().clone(),
        ))
    }

    async fn pair(&self, token: PairingToken) -> Result<(), Refusal> {
        let cluster = self.control.core.state().cluster().map(|cluster| cluster.name.to_string());
        links::pair(self.control.remotes.identity_for_pairing().await?, token, cluster.unwrap_or_default())
            .await
    }
}

/// The error of a query as a plan's refusal.
fn refusal(status: Status) -> Refusal {
    let status = explain_connection_error(status);
    let category = match status.code() {
        Code::InvalidArgument => Refusal::Invalid,
        Code::NotFound => Refusal::NotFound,
        Code::Aborted => Refusal::Elsewhere,
        Code::FailedPrecondition => Refusal::Impossible,
        Code::Internal => Refusal::Broken,
        _ => Refusal::Silent,
    };
    category(error::message(&status))
}

/// The period whose load counts for a rebalancing.
const LOAD_SECONDS: u64 = 300;
const LISTS_AT_ONCE: usize = 32;

/// How long the stream of an interrupted import may take to end.
const STREAM_END_WAIT: std::time::Duration = std::time::Duration::from_secs(10);
