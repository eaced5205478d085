//! This node's way to the sources of migrations. [`gemel_plan::migrations`] starts and ends them, and [`gemel_jobs::migration`] copies.

mod report;
mod sources;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use super::secrets::Secrets;
use super::verification::Verifications;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::state::migration::MigrationSettings;
use gemel_cluster::state::secret::Secret;
use gemel_message::{Message, message};
use gemel_migration::{StepError, Survey};
use gemel_node::config::Config;
use gemel_node::engine::Request;
use gemel_plan::migrations::{settings_of, unusable_portals};
use gemel_rpc::management::MigrateVolumeRequest;
use gemel_rpc::size::show;
use gemel_source::{Access, ArrayAddress, Description, Initiator, ListedDisk};
use gemel_source::{Condition, Source};

/// The migrations of the cluster's volumes, and this node's part in them.
pub struct Migrations {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    secrets: Arc<Secrets>,
    verifications: Arc<Verifications>,
    own_paths: Vec<PathBuf>,
    sources: Mutex<BTreeMap<VolumeId, sources::Attached>>,
    relay: sources::Relay,
}

impl Migrations {
    pub(super) fn new(
        core: Arc<Core>,
        data_plane: Arc<DataPlane>,
        secrets: Arc<Secrets>,
        verifications: Arc<Verifications>,
        config: &Config,
    ) -> Self {
        let (own_paths, (sources, relay)) = (own_paths(config), Default::default());
        Self { core, data_plane, secrets, verifications, own_paths, sources, relay }
    }

    /// The disks that can be migrated, if the request's source is an array or a target.
    pub async fn list_disks(&self, request: &MigrateVolumeRequest) -> Result<Option<Vec<Message>>, Refusal> {
        let Some(array) = ArrayAddress::parse(&request.source) else { return Ok(None) };
        let initiator = self.initiator(&settings_of(request, None)?);
        let nothing = message!("migration-no-disks", initiator = initiator.name);
        let listing = gemel_source::list(initiator, array).await.map_err(|reason| self.unusable(reason))?;
        if listing.disks.is_empty() {
            return Err(
                self.unusable(Message::clauses(listing.failures.into_iter().rev().take(3).chain([nothing])))
            );
        }
        let disks = listing.disks.into_iter().map(|ListedDisk { url, identifier, size_bytes }| {
            message!("migration-plan-disk", url, identifier, size = show(size_bytes))
        });
        Ok(Some(
            disks
                .chain(unusable_portals(&self.core.node, &listing.failures))
                .chain([message!("migration-plan-choose")])
                .collect(),
        ))
    }

    /// Checks that this node finds the disk that the other node has found. Returns its warnings.
    pub async fn check_source(&self, encoded: &[u8]) -> Result<Vec<Message>, Refusal> {
        let settings: MigrationSettings =
            serde_json::from_slice(encoded).map_err(|error| Refusal::Invalid(Message::plain(error)))?;
        let Description { identity: found, unusable_portals, .. } =
            self.describe(&settings).await?.limited_to(&settings.identity);
        if !found.is_same_disk(&settings.identity) || found.was_written(&settings.identity) {
            return Err(Refusal::Impossible(message!(
                "migration-nodes-see-other-disks",
                node = self.core.node
            )));
        }
        Ok(gemel_plan::migrations::unusable_portals(&self.core.node, &unusable_portals))
    }

    /// The blocks in which a disk equals what a volume has copied.
    pub async fn compare(
        &self,
        id: VolumeId,
        settings: &MigrationSettings,
    ) -> Result<Result<u64, StepError>, Refusal> {
        self.until_attached(id).await?;
        let disk = Box::new(Source::open(self.access(settings).await?, settings.identity.clone()));
        let blocks = settings.identity.link().blocks;
        let survey = self.data_plane.ask(|reply| Request::Survey(id, Some((disk, blocks)), reply)).await?;
        Ok(survey.map(|survey| survey.equal_blocks))
    }

    /// What only the source has and what only the volume has, and the source's state.
    pub async fn survey(&self, id: VolumeId) -> Result<(Arc<Survey>, Condition), Refusal> {
        self.until_attached(id).await?;
        let survey = self.data_plane.ask(|reply| Request::Survey(id, None, reply)).await?.unwrap_or_default();
        Ok((survey.into(), self.condition(id)))
    }

    pub async fn describe(&self, settings: &MigrationSettings) -> Result<Description, Refusal> {
        gemel_source::describe(self.access(settings).await?).await.map_err(|reason| self.unusable(reason))
    }

    fn unusable(&self, reason: Message) -> Refusal {
        Refusal::Impossible(message!("migration-source-unusable", node = self.core.node, reason))
    }

    /// The secrets of `settings` must be open.
    fn initiator(&self, settings: &MigrationSettings) -> Initiator {
        let cluster = self
            .core
            .look(|state| state.cluster().map(|cluster| cluster.name.to_string()))
            .unwrap_or_default();
        let clear = |(user, secret): &(String, Secret)| Some((user.clone(), secret.clear()?.to_owned()));
        Initiator {
            name: format!("iqn.2026-11.io.gemel:{cluster}:node:{}", self.core.node),
            chap: settings.chap.as_ref().and_then(clear),
            mutual_chap: settings.mutual_chap.as_ref().and_then(clear),
        }
    }

    async fn access(&self, settings: &MigrationSettings) -> Result<Access, Refusal> {
        let (settings, report) = (self.opened(settings)?, self.data_plane.report_in_time().await?);
        Ok(Access {
            address: settings.address.parse().map_err(Refusal::Invalid)?,
            initiator: self.initiator(&settings),
            trusts_holes: settings.trusts_holes,
            protected: report
                .pool
                .disks
                .iter()
                .map(|disk| PathBuf::from(&disk.path))
                .chain(self.own_paths.clone())
                .collect(),
        })
    }

    fn opened(&self, settings: &MigrationSettings) -> Result<MigrationSettings, Refusal> {
        let mut settings = settings.clone();
        let opened = settings.secrets_mut().try_for_each(|secret| self.secrets.open(secret));
        opened.map(|()| settings).map_err(|_| Refusal::Broken(self.secrets.missing_key()))
    }
}

/// What no source may be, beside the pool's present disks.
fn own_paths(config: &Config) -> Vec<PathBuf> {
    let (pool, keys) = (&config.pool, config.pair.iter().map(|pair| &pair.tls_dir));
    pool.disks
        .iter()
        .chain(&pool.fast_disks)
        .chain(&pool.key_file)
        .chain(keys)
        .chain([&config.state_dir])
        .cloned()
        .collect()
}
