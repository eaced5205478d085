//! Takes over foreign disks: checks a source and creates its volume. [`gemel_jobs::migration`] copies it.

mod decisions;
mod report;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use super::core::Core;
use super::data_plane::DataPlane;
use super::inventory::PoolInventory;
use super::secrets::Secrets;
use super::verification::Verifications;
use super::volumes::Volumes;
use super::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::migration::{MigrationCommand, MigrationSettings};
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::volume::{Redundancy, SectorSize};
use gemel_cluster::state::{Command, Rejection};
use gemel_message::{Message, argument, message};
use gemel_node::config::Config;
use gemel_node::engine::Request;
use gemel_node::internal_requests::MigrationRequest;
use gemel_rpc::management::MigrateVolumeRequest;
use gemel_rpc::size::show;
use gemel_source::{Access, ArrayAddress, Description, Initiator, ListedDisk};
use gemel_store_api::source::SourceLink;

/// The migrations of the cluster's volumes, and this node's part in them.
pub struct Migrations {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    secrets: Arc<Secrets>,
    inventory: Arc<PoolInventory>,
    volumes: Arc<Volumes>,
    verifications: Arc<Verifications>,
    own_paths: Vec<PathBuf>,
    sources: Mutex<BTreeMap<VolumeId, sources::Attached>>,
    /// The migrations of which the pool has been told.
    known: Mutex<BTreeSet<VolumeId>>,
    relay: sources::Relay,
    /// Volumes that the pool has linked to a source of which the control state knows nothing.
    orphans: Mutex<Vec<VolumeId>>,
}

/// A request that this node has checked.
pub struct MigrationPlan {
    volume: VolumeName,
    create: Option<Command>,
    decisions: Vec<Command>,
    settings: MigrationSettings,
    /// Whether both nodes read the source.
    pub is_mirrored: bool,
    /// What it does.
    pub lines: Vec<Message>,
}

impl MigrationPlan {
    /// The argument for the other node's [`Migrations::check_source`].
    pub fn encoded_settings(&self) -> Vec<u8> {
        serde_json::to_vec(&self.settings).expect("plain values always encode")
    }
}

impl Migrations {
    pub(super) fn new(
        core: Arc<Core>,
        data_plane: Arc<DataPlane>,
        secrets: Arc<Secrets>,
        inventory: Arc<PoolInventory>,
        volumes: Arc<Volumes>,
        verifications: Arc<Verifications>,
        config: &Config,
    ) -> Self {
        let (own_paths, (sources, known, relay, orphans)) = (own_paths(config), Default::default());
        Self {
            core,
            data_plane,
            secrets,
            inventory,
            volumes,
            verifications,
            own_paths,
            sources,
            known,
            relay,
            orphans,
        }
    }

    /// Looks at the source, and checks the request. Changes nothing.
    pub async fn plan(&self, request: &MigrateVolumeRequest) -> Result<MigrationPlan, Refusal> {
        let (volume, state) = (request.name.parse::<VolumeName>()?, self.core.state());
        let record = state.volume(&volume);
        if record.is_none() && report::deleted_and_migrating(&state, &volume).is_some() {
            return Err(Refusal::Impossible(message!("migration-of-deleted-volume", volume)));
        }
        let sector = record.map(|record| record.sector.bytes());
        if let Some(sector) = sector.filter(|bytes| ![0, *bytes].contains(&request.sector_bytes)) {
            return Err(Refusal::Impossible(message!("migration-sector-fixed", volume, sector)));
        }
        let known = record
            .and_then(|record| state.migrations().get(&record.id))
            .filter(|migration| migration.is_active());
        let link = match record.filter(|_| known.is_none()) {
            Some(record) => {
                Some(self.links().await?.remove(&record.id).ok_or(Rejection::VolumeExists(volume.clone()))?)
            }
            None => None,
        };
        let mut settings =
            settings_of(request, known.map(|migration| self.opened(&migration.settings)).transpose()?)?;
        let (mut found, mut lines) = (self.describe(&settings).await?, Vec::new());
        if let Some(own) = known {
            found = found.limited_to(&own.settings.identity);
        }
        if record.is_none() && found.partitions_end_bytes > found.identity.size_bytes && !request.force {
            let size = show(found.partitions_end_bytes);
            return Err(Refusal::Impossible(message!("migration-source-truncated", size)));
        }
        let sign = found.other_user.as_ref();
        match sign.filter(|sign| !settings.accepts_user(sign)) {
            Some(sign) if !request.force => {
                return Err(Refusal::Impossible(message!("migration-source-in-use", sign)));
            }
            sign => lines.extend(sign.map(|sign| message!("migration-plan-accepts-user", sign))),
        }
        settings.accepted_user = Some(sign.map_or("", Message::id).to_owned());
        settings.is_forced = false;
        settings.identity = found.identity.clone();
        let is_mirrored = record.map_or(self.core.quorum().is_some() && !request.local, |record| {
            record.redundancy == Redundancy::Mirrored
        });
        let create = record.is_none().then(|| self.creation(request, &found, is_mirrored)).transpose()?;
        let mut plan = MigrationPlan { volume, create, decisions: Vec::new(), settings, is_mirrored, lines };
        match (record, known, link.filter(|link| *link != found.identity.link())) {
            (Some(record), Some(own), _) => self.confirm(&mut plan, (record.id, own), request.force).await?,
            (Some(record), _, Some(link)) if link.blocks == found.identity.link().blocks => {
                self.recognize(&mut plan, record.id, request.force, false).await?
            }
            (.., Some(_)) => {
                return Err(Refusal::Impossible(message!("migration-not-its-source", volume = plan.volume)));
            }
            _ => {}
        }
        decisions::check_shown(request, &plan.lines)?;
        self.core.check_all(
            plan.create.iter().chain(&plan.decisions).cloned().chain([set_command(&plan)]).collect(),
        )?;
        plan.lines = [self.plan_lines(&plan, &found).await?, plan.lines].concat();
        Ok(plan)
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
                .chain(self.failure_lines(&listing.failures))
                .chain([message!("migration-plan-choose")])
                .collect(),
        ))
    }

    fn failure_lines(&self, reasons: &[Message]) -> impl Iterator<Item = Message> {
        reasons.iter().map(|reason| message!("migration-plan-unusable", node = self.core.node, reason))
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
        Ok(self.failure_lines(&unusable_portals).collect())
    }

    /// Carries a plan out.
    pub async fn start(&self, plan: &MigrationPlan) -> Result<(), Refusal> {
        let (volume, _change_lock) = (&plan.volume, self.core.change_lock().await);
        if plan.create.is_none() {
            self.core.refresh().await?;
            let id = self.core.record_of(volume)?.id;
            // The migration may have ended since the plan was made.
            if !self.links().await?.contains_key(&id) {
                return Err(Rejection::VolumeExists(volume.clone()).into());
            }
            return self
                .secrets
                .apply_secret_after(plan.decisions.clone(), set_command(plan))
                .await
                .map(drop);
        }
        self.inventory.reconcile().await?;
        let creating =
            self.secrets.apply_secret_after(Vec::from_iter(plan.create.clone()), set_command(plan));
        self.volumes.create_with(volume, plan.is_mirrored, creating).await?;
        let message = message!("migration-started", volume, source = plan.settings.address);
        self.core.events.log_info("migration-started", message, &[("volume", volume.to_string())]);
        Ok(())
    }

    fn creation(
        &self,
        request: &MigrateVolumeRequest,
        found: &Description,
        is_mirrored: bool,
    ) -> Result<Command, Refusal> {
        // A file has no sector size of its own.
        let of_file = found.partition_sector_bytes.filter(|_| found.identity.modified.is_some());
        let bytes = Some(request.sector_bytes)
            .filter(|bytes| *bytes > 0)
            .or(of_file)
            .unwrap_or(found.identity.sector_bytes);
        let sector = SectorSize::new(bytes, found.physical_sector_bytes.max(bytes));
        Ok(Command::CreateVolume {
            name: request.name.parse()?,
            size_bytes: found.identity.size_bytes.next_multiple_of(BLOCK_SIZE as u64),
            sector: sector.map_err(|error| Refusal::Invalid(argument!(error)))?,
            redundancy: if is_mirrored { Redundancy::Mirrored } else { Redundancy::Local },
            primary: self.volumes.primary_for_new(&request.primary, is_mirrored)?,
            created_unix_ms: now_ms(),
        })
    }

    async fn plan_lines(&self, plan: &MigrationPlan, found: &Description) -> Result<Vec<Message>, Refusal> {
        let (volume, MigrationSettings { address, identity, limit_bytes_per_second: limit, .. }) =
            (&plan.volume, &plan.settings);
        let size = show(identity.size_bytes);
        let sector = match &plan.create {
            Some(Command::CreateVolume { sector, .. }) => sector.bytes(),
            _ => identity.sector_bytes,
        };
        let mut lines =
            vec![message!("migration-plan-source", address, identifier = identity.identifier, size, sector)];
        lines.extend(
            (found.partitions_end_bytes > identity.size_bytes)
                .then(|| message!("migration-plan-truncated", size = show(found.partitions_end_bytes))),
        );
        lines.push(match limit {
            0 => message!("migration-plan-unlimited"),
            limit => message!("migration-plan-limit", limit = show(*limit)),
        });
        lines.extend(self.failure_lines(&found.unusable_portals));
        lines.extend(found.has_holes.then(|| match plan.settings.trusts_holes {
            true => message!("migration-plan-holes-trusted"),
            false => message!("migration-plan-holes-read"),
        }));
        if plan.create.is_some() {
            lines.push(if plan.is_mirrored {
                message!("migration-plan-mirrored", volume)
            } else {
                message!("migration-plan-local", volume)
            });
            lines.extend(
                (!identity.size_bytes.is_multiple_of(BLOCK_SIZE as u64))
                    .then(|| message!("migration-plan-rounded")),
            );
            let free = self.data_plane.ask(Request::FreeSpace).await?.map(|room| room.free_bytes);
            lines.extend(
                free.filter(|free| *free < identity.size_bytes)
                    .map(|free| message!("migration-plan-space", free = show(free))),
            );
            lines.push(message!("migration-plan-hosts"));
        }
        Ok(lines)
    }

    async fn describe(&self, settings: &MigrationSettings) -> Result<Description, Refusal> {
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

    async fn links(&self) -> Result<BTreeMap<VolumeId, SourceLink>, Refusal> {
        Ok(self.data_plane.ask(|reply| Request::Migration(MigrationRequest::Links(reply))).await?)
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

/// The request's settings, without the identity. An omitted one stays.
fn settings_of(
    request: &MigrateVolumeRequest,
    known: Option<MigrationSettings>,
) -> Result<MigrationSettings, Refusal> {
    let given = Some(request.source.trim()).filter(|source| !source.is_empty());
    let address =
        given.or(known.as_ref().map(|settings| settings.address.as_str())).unwrap_or_default().to_owned();
    // Another address must not get the secrets.
    let kept = known.as_ref().filter(|settings| settings.address == address && request.chap_user.is_empty());
    let chap = credential(&request.chap_user, &request.chap_secret)?
        .or(kept.and_then(|settings| settings.chap.clone()));
    let mutual_chap = credential(&request.mutual_user, &request.mutual_secret)?
        .or(kept.and_then(|settings| settings.mutual_chap.clone()));
    // With one secret for both directions, an impostor could reflect the challenge.
    if mutual_chap
        .as_ref()
        .is_some_and(|(_, theirs)| chap.as_ref().is_none_or(|(_, secret)| secret.clear() == theirs.clear()))
    {
        return Err(Refusal::Invalid(message!("migration-mutual-invalid")));
    }
    let trusts_holes = request.trust_holes || known.as_ref().is_some_and(|settings| settings.trusts_holes);
    let limit =
        request.limit_bytes_per_second.or(known.as_ref().map(|settings| settings.limit_bytes_per_second));
    if limit.is_some_and(|limit| (1..BLOCK_SIZE as u64).contains(&limit)) {
        return Err(Refusal::Invalid(message!("migration-limit-invalid")));
    }
    let (is_forced, accepted_user) =
        known.map(|settings| (settings.is_forced, settings.accepted_user)).unwrap_or_default();
    Ok(MigrationSettings {
        address,
        chap,
        identity: Default::default(),
        limit_bytes_per_second: limit.unwrap_or(DEFAULT_LIMIT),
        is_forced,
        accepted_user,
        mutual_chap,
        trusts_holes,
    })
}

fn credential(user: &str, secret: &str) -> Result<Option<(String, Secret)>, Refusal> {
    match (user.len(), secret.len()) {
        (0, 0) => Ok(None),
        (1..=255, 1..=255) if !user.contains('\0') => {
            Ok(Some((user.to_owned(), Secret::new(secret.to_owned()))))
        }
        _ => Err(Refusal::Invalid(message!("migration-chap-invalid"))),
    }
}

fn set_command(plan: &MigrationPlan) -> Command {
    MigrationCommand::Set { volume: plan.volume.clone(), settings: Box::new(plan.settings.clone()) }.into()
}

/// Leaves an old array time for the hosts that still use it.
const DEFAULT_LIMIT: u64 = 200 << 20;
