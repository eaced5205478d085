//! Dispatches each command to the part of the state that it changes.

use super::clone::Origin;
use super::volume::{NewVolume, Proposal};
use super::*;

impl ControlState {
    pub(super) fn apply_command(&mut self, incarnation: u64, command: Command) -> Result<Outcome, Rejection> {
        self.check_legacy_limits(&command)?;
        let outcome = self.dispatch(incarnation, command);
        self.clear_newer_fields();
        outcome
    }

    fn dispatch(&mut self, incarnation: u64, command: Command) -> Result<Outcome, Rejection> {
        match command {
            Command::CreateCluster { name, uuid, created_unix_ms } => {
                self.create_cluster(Cluster { name, uuid, created_unix_ms })
            }
            Command::AddNode { name } => self.add_node(name),
            Command::DescribeNode { name, description } => self.describe_node(name, description),
            Command::SetWitness { description } => self.set_witness(description),
            Command::RemoveNode { name } => self.remove_node(&name),
            Command::RemoveWitness {} => Ok(self.remove_witness()),
            Command::SetKey { node, key, is_first } => self.set_key(node, key, is_first),
            Command::CreateVolume { name, size_bytes, sector, redundancy, primary, created_unix_ms } => self
                .create_volume(NewVolume { name, size_bytes, sector, redundancy, primary, created_unix_ms }),
            Command::CloneVolume {
                name,
                origin,
                expected_epoch,
                snapshot,
                snapshot_name,
                created_unix_ms,
            } => {
                let origin = Origin { volume: origin, snapshot, snapshot_name };
                self.clone_volume(name, origin, expected_epoch, created_unix_ms)
            }
            Command::ResizeVolume { name, size_bytes, may_shrink } => {
                self.resize_volume(&self.name_of(name)?, size_bytes, may_shrink)
            }
            Command::DeleteVolume { name, force, deleted_unix_ms } => {
                self.delete_volume(&self.name_of(name)?, force, deleted_unix_ms)
            }
            Command::TrashVolume { name, force, deleted_unix_ms } => {
                self.trash_volume(&self.name_of(name)?, force, deleted_unix_ms)
            }
            Command::UndeleteVolume { name } => self.undelete_volume(&self.name_of(name)?),
            Command::PurgeDeletedVolume { volume, deleted_unix_ms } => {
                Ok(self.purge_deleted_volume(volume, deleted_unix_ms))
            }
            Command::DeferDeletion { name, force, purge, deleted_unix_ms } => {
                self.defer_deletion(&self.name_of(name)?, force, purge, deleted_unix_ms)
            }
            Command::RetainVolume { volume, deleted_unix_ms, retained } => {
                Ok(self.retain_volume(volume, deleted_unix_ms, retained))
            }
            Command::DeleteSnapshot { volume, snapshot } => self.delete_snapshot(volume, snapshot),
            Command::SnapshotDropped { volume, snapshot } => Ok(self.snapshot_dropped(volume, snapshot)),
            Command::SaveRollback { volume, expected_epoch, mark, cursor } => {
                self.save_rollback(volume, expected_epoch, (mark, cursor))
            }
            Command::RenameVolume { name, new_name } => self.rename_volume(&self.name_of(name)?, new_name),
            Command::DescribeVolume { volume, description, labels } => {
                let volume = self.name_of(volume)?;
                let affected = Vec::from_iter(self.volume(&volume).map(|record| record.id));
                self.noting_lost_policies(affected, |state| {
                    state.describe_volume(&volume, description, labels)
                })
            }
            Command::SetDetaching { volume, is_on } => self.set_detaching(&self.name_of(volume)?, is_on),
            Command::ReportDetach { volume, node, step } => Ok(self.report_detach(volume, node, step)),
            Command::VolumePurged { volume, node } => Ok(self.volume_purged(volume, &node)),
            Command::BeginEpoch {
                volume,
                expected_epoch,
                transition,
                primary,
                in_sync,
                first_sequence,
                reason,
            } => self.begin_epoch(Proposal {
                volume,
                expected_epoch,
                transition,
                primary,
                in_sync,
                first_sequence,
                reason,
                incarnation,
            }),
            Command::SetHome { volume, home } => self.set_home(&self.name_of(volume)?, home),
            Command::SetSnapshotSchedule { volume, schedule } => {
                self.change_snapshot_schedules(&self.name_of(volume)?, |_| schedule.into())
            }
            Command::AddSnapshotSchedule { volume, schedule } => {
                self.change_snapshot_schedules(&self.name_of(volume)?, |schedules| schedules.with(schedule))
            }
            Command::RemoveSnapshotSchedule { volume, every_seconds } => self
                .change_snapshot_schedules(&self.name_of(volume)?, |schedules| {
                    schedules.without(every_seconds)
                }),
            Command::SetRetentionWindow { volume, seconds } => {
                self.set_retention_window(&self.name_of(volume)?, seconds)
            }
            Command::SetVolumeLimits { volume, limits } => {
                self.set_volume_limits(&self.name_of(volume)?, limits)
            }
            Command::SetVolumeTier { volume, tier } => self.set_volume_tier(&self.name_of(volume)?, tier),
            Command::SetMaintenance { node, is_on } => self.set_maintenance(node, is_on),
            Command::SetPortals { node, portals } => self.set_portals(node, portals),
            Command::SetRoom { member, room } => self.set_room(member, room),
            Command::ForcePrimary { volume, expected_epoch, primary, kept_through, forced_unix_ms: _ } => {
                self.force_primary(volume, (expected_epoch, incarnation), primary, kept_through)
            }
            Command::ReportPool { node, pool, last_volume_id, is_rolled_back, copies } => {
                self.report_pool(node, (pool, last_volume_id, is_rolled_back), copies)
            }
            Command::AdoptVolume { volume, label, primary } => self.adopt_volume(volume, label, primary),
            Command::ForceRecovery { volume, node } => self.force_recovery(volume, node),
            Command::SetImport { volume, expected, import } => self.set_import(volume, expected, import),
            Command::ReserveVolumeIds { through } => Ok(self.reserve_volume_ids(through)),
            Command::RecordWatermarks { watermarks } => Ok(self.record_watermarks(watermarks)),
            Command::AllowInitiator { volume, initiator } => {
                self.allow_initiator(&self.name_of(volume)?, initiator, false)
            }
            Command::AllowReading { volume, initiator } => {
                self.allow_initiator(&self.name_of(volume)?, initiator, true)
            }
            Command::ExportSnapshot { volume } => self.export_snapshot(&self.name_of(volume)?),
            Command::AcceptSinglePath { host, is_accepted } => self.accept_single_path(host, is_accepted),
            Command::DenyInitiator { volume, initiator } => {
                self.deny_initiator(&self.name_of(volume)?, &initiator)
            }
            Command::ChangeHostGroup { name, added, removed } => {
                self.change_checked(|next| next.change_initiators_of_group(name, added, &removed))
            }
            Command::RevokeAdministrator { name } => self.revoke_administrator(name),
            Command::RemoveHostGroup { name } => self.remove_host_group(&name),
            Command::SetChap { initiator, incoming, mutual } => self.set_chap(initiator, incoming, mutual),
            Command::SealSecrets { expected_revision, chap, alerts } => {
                self.replace_by_sealed(expected_revision, chap, alerts)
            }
            Command::ClearChap { initiator } => Ok(self.clear_chap(&initiator)),
            Command::SaveReservations { volume, epoch, expected_revision, registration_count, encoded } => {
                self.save_reservations(volume, (epoch, expected_revision), registration_count, encoded)
            }
            Command::ChangeSettings { settings } => self.change_settings(settings),
            Command::SetResyncReserve { is_on } => {
                Ok(Outcome::of_setting(&mut self.is_resync_reserve_off, !is_on))
            }
            Command::RaiseFormat { format } => Ok(self.raise_format(format)),
            Command::SetAlert { name, target } => self.set_alert(name, target),
            Command::RemoveAlert { name } => Ok(self.remove_alert(&name)),
            Command::AddUser { name, role, password, invitation } => {
                self.add_user(name, role, password, invitation)
            }
            Command::RemoveUser { name } => Ok(self.remove_user(&name)),
            Command::SetUserRole { name, role } => self.set_user_role(&name, role),
            Command::SetPassword { name, password, by, set_unix_ms } => {
                self.set_password(&name, password, by.as_ref(), set_unix_ms)
            }
            Command::InviteUser { name, invitation } => self.invite_user(&name, invitation),
            Command::AddToken { user, name, token } => self.add_token(&user, name, token),
            Command::RemoveToken { user, name } => Ok(self.remove_token(&user, &name)),
            Command::Replicate(command) => self.replicate(command),
            Command::Hosts(command) => self.change_hosts(command),
            Command::Group(command) => self.change_groups(command).map(Outcome::of),
            Command::Catalog(command) => self.change_catalog(command),
            Command::Migration(command) => self.change_migration(command).map(Outcome::of),
            Command::Redundancy(command) => self.change_redundancy(command).map(Outcome::of),
            Command::Authority(generation, command) => {
                self.change_authority(generation, *command).map(Outcome::of)
            }
            Command::SetPace(job, pace) => Ok(self.set_pace(job, pace)),
            Command::DiscardRemoteIdentity {} => Ok(self.discard_remote_identity()),
            Command::ThirdSite(command) => self.change_third_site(*command),
            Command::AddRoster(roster) => Ok(self.add_roster(roster)),
            Command::KeepLabels(former) => Ok(self.keep_labels(*former)),
            Command::Policies(command) => self.change_policies(command),
            Command::Scopes(command) => self.change_scopes(command),
            Command::SetSecondFactor { user, secret } => self.set_second_factor(user, secret),
            Command::UseCode { user, step } => self.use_code(user, step),
            Command::SetRebalance { is_on } => Ok(Outcome::of_setting(&mut self.is_rebalancing, is_on)),
            Command::SetCompression { volume, is_on } => {
                let volume = volume.map(|key| self.name_of(key)).transpose()?;
                self.set_compression(volume.as_ref(), is_on)
            }
            Command::Commit { revision, .. } if revision != self.revision => Err(Rejection::StalePlan),
            Command::Batch(commands) | Command::Commit { commands, .. } => {
                self.apply_batch(incarnation, commands)
            }
        }
    }

    fn apply_batch(&mut self, incarnation: u64, commands: Vec<Command>) -> Result<Outcome, Rejection> {
        let (mut next, mut is_changed) = (self.clone(), false);
        let is_creation = commands
            .iter()
            .any(|command| matches!(command, Command::CreateVolume { .. } | Command::CloneVolume { .. }));
        for command in commands {
            if let Command::BeginEpoch { .. }
            | Command::ForcePrimary { .. }
            | Command::RaiseFormat { .. }
            | Command::Batch(_)
            | Command::Commit { .. } = command
            {
                return Err(Category::Invalid.because(message!("command-not-batchable")));
            }
            is_changed |= next.apply_command(incarnation, command)?.is_change();
        }
        if is_creation {
            next.check_volume_limits(self.last_volume_id)?;
        }
        *self = next;
        Ok(Outcome::of(is_changed))
    }

    fn create_cluster(&mut self, cluster: Cluster) -> Result<Outcome, Rejection> {
        match &self.cluster {
            Some(present) if *present == cluster => Ok(Outcome::Unchanged),
            Some(present) => Err(Category::Conflict.because(message!("cluster-exists", name = present.name))),
            None => {
                self.cluster = Some(cluster);
                Ok(Outcome::Changed)
            }
        }
    }

    fn change_settings(&mut self, settings: Settings) -> Result<Outcome, Rejection> {
        settings.check()?;
        Ok(Outcome::of_setting(&mut self.settings, settings))
    }
}
