//! Read-only access for some initiators. They see a write-protected unit, and cannot affect other hosts through
//! reservations, mode pages or resets either.
//!
//! The node that has the session refuses such a command itself, so a rule holds from the login on, even if the serving
//! node learns of it a moment later.

use std::collections::BTreeMap;

use super::identity::NexusId;
use super::logical_unit::LogicalUnit;
use super::operation::Kind;
use super::sense::AdditionalSense;
use gemel_volume::device::BlockDevice;

/// Whether each initiator may write, by name. `*` stands for all others, which may write if it is absent.
pub type WriteAccess = BTreeMap<String, bool>;

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Replaces the rules, and notifies the initiators whose access changes.
    pub fn set_write_access(&self, rules: WriteAccess) {
        if *self.write_access.borrow() == rules {
            return;
        }
        let nexuses = self.attached_nexuses().into_iter();
        let before: Vec<_> = nexuses.map(|nexus| (nexus, self.is_read_only(nexus))).collect();
        self.write_access.replace(rules);
        for (nexus, was_read_only) in before {
            if self.is_read_only(nexus) != was_read_only {
                self.attention(nexus, AdditionalSense::MODE_PARAMETERS_CHANGED);
            }
        }
    }

    /// Whether the initiator with this name may only read. An NVMe host's identifier may follow the name, after a space.
    pub fn is_read_only_for(&self, initiator: &str) -> bool {
        let initiator = without_host_id(initiator);
        let rules = self.write_access.borrow();
        rules.get(initiator).or_else(|| rules.get("*")).is_some_and(|may_write| !may_write)
    }

    /// Whether the initiator of this nexus may only read.
    pub fn is_read_only(&self, nexus: NexusId) -> bool {
        !self.write_access.borrow().is_empty()
            && self.with_nexus(nexus, |nexus| self.is_read_only_for(&nexus.initiator.name)) == Some(true)
    }

    /// Whether a command must be refused because its initiator may only read.
    pub(super) fn is_forbidden(&self, nexus: NexusId, kind: Kind) -> bool {
        let changes_unit = matches!(
            kind,
            Kind::Write
                | Kind::WriteAndVerify
                | Kind::WriteSame
                | Kind::Unmap
                | Kind::CompareAndWrite
                | Kind::OrWrite
                | Kind::WriteUsingToken
                | Kind::Sanitize
                | Kind::ModeSelect6
                | Kind::ModeSelect10
                | Kind::Reserve
                | Kind::PersistentReserveOut
                | Kind::SetTargetPortGroups
        );
        changes_unit && self.is_read_only(nexus)
    }
}

/// An initiator's name in the access rules. In a nexus, an NVMe host's identifier follows it after a space.
pub(super) fn without_host_id(initiator: &str) -> &str {
    initiator.split_once(' ').map_or(initiator, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::{Access, Operation};
    use crate::testing::{Bench, good, nexus, sense_of};

    const WRITE: [u8; 10] = [0x2a, 0, 0, 0, 0, 0, 0, 0, 1, 0];
    const MODE_SENSE: [u8; 6] = [0x1a, 0x08, 0x08, 0, 0xff, 0];

    #[test]
    fn a_read_only_initiator_reads_and_changes_nothing() {
        let bench = Bench::new();
        let reader = bench.attach(2);
        bench.clear_attentions(reader);
        bench.unit.set_write_access([(nexus(2).initiator.name, false)].into());
        assert_eq!(sense_of(&bench.send_from(reader, &MODE_SENSE, &[])), (6, 0x2a01));
        assert_eq!(good(&bench.send_from(reader, &MODE_SENSE, &[]))[2] & 0x80, 0x80);
        assert_eq!(good(&bench.send(&MODE_SENSE))[2] & 0x80, 0, "other hosts are not affected");
        good(&bench.send_data(&WRITE, &[7; 512]));

        // Every other command that reservations restrict as a write is harmless, or is checked by its destination.
        let harmless =
            [Kind::SendDiagnostic, Kind::SynchronizeCache, Kind::ExtendedCopy, Kind::ReceiveCopyResults];
        let is_change = |operation: &&Operation| {
            (operation.access == Access::Write && !harmless.contains(&operation.kind))
                || [Kind::Reserve, Kind::PersistentReserveOut, Kind::Sanitize].contains(&operation.kind)
        };
        for operation in crate::operation::OPERATIONS.iter().filter(is_change) {
            let mut cdb = vec![0; operation.usage.len()];
            (cdb[0], cdb[1]) = (operation.opcode, operation.service_action.unwrap_or(0) as u8);
            assert_eq!(sense_of(&bench.send_from(reader, &cdb, &[])), (7, 0x2700), "{operation:?}");
        }
        let copied = bench.unit.check_copy(&nexus(2).initiator, Access::Write);
        assert!(copied.is_err() && bench.unit.check_copy(&nexus(2).initiator, Access::Read).is_ok());
        assert_eq!(good(&bench.send_from(reader, &[0x28, 0, 0, 0, 0, 0, 0, 0, 1, 0], &[])), [7; 512]);

        bench.unit.set_write_access([("*".to_owned(), false), (nexus(2).initiator.name, true)].into());
        bench.clear_pending(reader);
        good(&bench.send_from(reader, &WRITE, &[8; 512]));
        assert_eq!(sense_of(&bench.send_data(&WRITE, &[9; 512])), (6, 0x2a01));
        assert_eq!(sense_of(&bench.send_data(&WRITE, &[9; 512])), (7, 0x2700));
    }
}
