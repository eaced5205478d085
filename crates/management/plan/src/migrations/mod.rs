//! Takes over a foreign disk: checks the source and creates its volume. [`gemel_jobs::migration`] copies it.

mod decisions;

use crate::volumes::placement::primary_for_new;
use crate::volumes::take_name;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::migration::{MigrationCommand, MigrationSettings};
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::volume::{Redundancy, SectorSize};
use gemel_cluster::state::{Command, Rejection};
use gemel_jobs::migration::running;
use gemel_message::{Message, argument, message};
use gemel_model::impact::Purpose;
use gemel_rpc::management::MigrateVolumeRequest;
use gemel_rpc::size::show;
use gemel_source::Description;

/// The volume that hosts must be able to use before the call is answered, unless its migration ends.
pub struct Migrating(pub Option<crate::volumes::NewVolume>);

/// The start of a migration, or a change of a running one.
struct Takeover {
    volume: VolumeName,
    create: Option<Command>,
    decisions: Vec<Command>,
    settings: MigrationSettings,
    is_mirrored: bool,
    /// What the request accepts.
    lines: Vec<Message>,
}

impl Planner for MigrateVolumeRequest {
    const PURPOSE: Purpose = Purpose::ASSIGNS;
    const READS_SECRETS: bool = true;
    type Outcome = Migrating;

    fn plan(&self, plan: &mut Plan) -> Result<Migrating, Refusal> {
        if self.dry_run
            && let Some(disks) = plan.source_disks(self.clone())?
        {
            disks.into_iter().for_each(|line| plan.note(line));
            return Ok(Migrating(None));
        }
        if self.finish || self.abandon {
            return decisions::end(plan, self).map(|()| Migrating(None));
        }
        let (mut takeover, found) = check(plan, self)?;
        let (remarks, is_relayed) = check_other_node(plan, &takeover)?;
        let primary =
            if is_relayed && self.primary.is_empty() { plan.node.name.as_str() } else { &self.primary };
        let (volume, is_created) = (takeover.volume.clone(), plan.volume(&self.name).is_err());
        takeover.create =
            is_created.then(|| creation(plan, self, &found, (primary, takeover.is_mirrored))).transpose()?;
        for line in [describe(plan, &takeover, &found)?, takeover.lines, remarks].concat() {
            plan.note(line);
        }
        if let Some(create) = takeover.create {
            plan.await_inventory()?;
            take_name(plan, &volume, create)?;
            let message = message!("migration-started", volume, source = takeover.settings.address);
            plan.log("migration-started", message).with("volume", &volume);
        }
        let set = MigrationCommand::Set { volume: plan.key(&volume)?, settings: Box::new(takeover.settings) };
        plan.apply_together(takeover.decisions.into_iter().chain([set.into()]).collect())?;
        plan.act(None);
        Ok(Migrating(Some(crate::volumes::NewVolume { id: plan.volume(&self.name)?.id, is_created })))
    }
}

/// Compares the source with the request, and with what is known of it.
fn check(plan: &mut Plan, request: &MigrateVolumeRequest) -> Result<(Takeover, Description), Refusal> {
    let (volume, state) = (request.name.parse::<VolumeName>()?, plan.state());
    let record = state.volume(&volume);
    if record.is_none() && running(&state).any(|(record, _)| record.name == volume) {
        return Err(Refusal::Impossible(message!("migration-of-deleted-volume", volume)));
    }
    let sector = record.map(|record| record.sector.bytes());
    if let Some(sector) = sector.filter(|bytes| ![0, *bytes].contains(&request.sector_bytes)) {
        return Err(Refusal::Impossible(message!("migration-sector-fixed", volume, sector)));
    }
    let known =
        record.and_then(|record| state.migration(record.id)).filter(|migration| migration.is_active());
    let link = match record.filter(|_| known.is_none()) {
        Some(record) => {
            let source = plan.report()?.volume(record.id).and_then(|served| served.source);
            Some(source.ok_or(Rejection::VolumeExists(volume.clone()))?.0)
        }
        None => None,
    };
    let mut settings = settings_of(request, known.map(|migration| migration.settings.clone()))?;
    let (mut found, mut lines) = (plan.describe_source(settings.clone())?, Vec::new());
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
    let is_mirrored = record
        .map_or(plan.node.is_in_pair && !request.local, |record| record.redundancy == Redundancy::Mirrored);
    let mut takeover = Takeover { volume, create: None, decisions: Vec::new(), settings, is_mirrored, lines };
    match (record, known, link.filter(|link| *link != found.identity.link())) {
        (Some(record), Some(own), _) => {
            decisions::confirm(plan, &mut takeover, (record.id, own), request.force)?
        }
        (Some(record), _, Some(link)) if link.blocks == found.identity.link().blocks => {
            decisions::recognize(plan, &mut takeover, record.id, request.force, false)?;
        }
        (.., Some(_)) => {
            return Err(Refusal::Impossible(message!("migration-not-its-source", volume = takeover.volume)));
        }
        _ => {}
    }
    decisions::check_shown(request, &takeover.lines)?;
    Ok((takeover, found))
}

/// The remarks about the other node's way to the source, and whether it has to read through this node.
fn check_other_node(plan: &mut Plan, takeover: &Takeover) -> Result<(Vec<Message>, bool), Refusal> {
    let state = plan.state();
    let other = state.nodes().map(|(node, _)| node).find(|node| **node != plan.node.name);
    Ok(match other.filter(|_| takeover.is_mirrored) {
        None => (Vec::new(), false),
        Some(node) if !plan.is_reachable(node) => (vec![message!("migration-plan-node-down", node)], false),
        Some(_) => match plan.other_source(takeover.settings.clone())? {
            Ok(warnings) => (warnings, false),
            Err(reason) => (vec![message!("migration-plan-relayed", reason, node = plan.node.name)], true),
        },
    })
}

fn creation(
    plan: &Plan,
    request: &MigrateVolumeRequest,
    found: &Description,
    (primary, is_mirrored): (&str, bool),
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
        primary: primary_for_new(plan, primary, is_mirrored)?,
        created_unix_ms: plan.facts.now_ms,
    })
}

fn describe(plan: &mut Plan, takeover: &Takeover, found: &Description) -> Result<Vec<Message>, Refusal> {
    let (volume, MigrationSettings { address, identity, limit_bytes_per_second: limit, .. }) =
        (&takeover.volume, &takeover.settings);
    let size = show(identity.size_bytes);
    let sector = match &takeover.create {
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
    lines.extend(unusable_portals(&plan.node.name, &found.unusable_portals));
    lines.extend(found.has_holes.then(|| match takeover.settings.trusts_holes {
        true => message!("migration-plan-holes-trusted"),
        false => message!("migration-plan-holes-read"),
    }));
    if takeover.create.is_some() {
        lines.push(if takeover.is_mirrored {
            message!("migration-plan-mirrored", volume)
        } else {
            message!("migration-plan-local", volume)
        });
        lines.extend(
            (!identity.size_bytes.is_multiple_of(BLOCK_SIZE as u64))
                .then(|| message!("migration-plan-rounded")),
        );
        let free = plan.free_bytes()?;
        lines.extend(
            free.filter(|free| *free < identity.size_bytes)
                .map(|free| message!("migration-plan-space", free = show(free))),
        );
        lines.push(message!("migration-plan-hosts"));
    }
    Ok(lines)
}

/// The lines about the portals of a source that a node cannot use.
pub fn unusable_portals(node: &NodeName, reasons: &[Message]) -> Vec<Message> {
    reasons.iter().map(|reason| message!("migration-plan-unusable", node, reason)).collect()
}

/// The request's settings, without the identity. An omitted one stays.
///
/// # Errors
/// If the credentials or the limit are invalid.
pub fn settings_of(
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

/// Leaves an old array time for the hosts that still use it.
const DEFAULT_LIMIT: u64 = 200 << 20;
