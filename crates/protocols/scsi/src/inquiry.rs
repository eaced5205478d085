//! INQUIRY and REPORT LUNS (SPC-4 sections 6.6 and 6.33): device discovery, which works even when other commands do
//! not.

use super::cdb::Cdb;
use super::command::{Outcome, Reply};
use super::identity::{Identity, NexusId, PRODUCT, VENDOR};
use super::logical_unit::LogicalUnit;
use super::sense::{AdditionalSense, Sense};
use super::target::lun_field;
use super::vital_product_data;
use gemel_volume::device::BlockDevice;

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    pub(super) fn inquiry(&self, nexus: NexusId, cdb: &Cdb) -> Outcome {
        let allocation_length = usize::from(cdb.u16(3));
        let page = cdb.byte(2);
        if cdb.bit(1, 1) {
            return Err(Sense::invalid_cdb_bit(1, 1).into()); // CMDDT, obsolete
        }
        if !cdb.bit(1, 0) {
            if page != 0 {
                return Err(Sense::invalid_cdb_field(2).into());
            }
            return Ok(Reply::parameters(
                standard(self.identity(), self.services.access.is_moved_by_hosts()),
                allocation_length,
            ));
        }
        let port = self.target_port(nexus);
        let target_name = self.shared_target(nexus).unwrap_or_else(|| self.target_name.borrow().clone());
        let identity = Identity { target_name, ..self.identity().clone() };
        let data = vital_product_data::page(page, &identity, port, self.geometry());
        match data {
            Some(data) => Ok(Reply::parameters(data, allocation_length)),
            None => Err(Sense::invalid_cdb_field(2).into()),
        }
    }

    /// REPORT LUNS: this logical unit, which is LUN 0.
    pub(super) fn report_luns(&self, nexus: NexusId, cdb: &Cdb) -> Outcome {
        let reply = list_luns(cdb, &[0])?;
        self.clear_attention(nexus, AdditionalSense::REPORTED_LUNS_DATA_HAS_CHANGED);
        Ok(reply)
    }
}

/// REPORT LUNS for a target with these LUNs.
pub(super) fn list_luns(cdb: &Cdb, luns: &[u16]) -> Outcome {
    let allocation_length = usize::try_from(cdb.u32(6)).unwrap_or(usize::MAX);
    let luns = match cdb.byte(2) {
        // 11h includes the logical units that belong to no conglomerate (SPC-5 section 6.30).
        0x00 | 0x02 | 0x11 => luns,
        // There are no well-known, administrative or subsidiary logical units.
        0x01 | 0x10 | 0x12 => &[],
        _ => return Err(Sense::invalid_cdb_field(2).into()),
    };
    let length = u32::try_from(luns.len() * 8).expect("a LUN has 16 bits");
    let mut data = [length.to_be_bytes(), [0; 4]].concat();
    data.extend(luns.iter().flat_map(|lun| lun_field(*lun)));
    Ok(Reply::parameters(data, allocation_length))
}

/// Standard INQUIRY data (SPC-4 section 6.6.2).
pub(super) fn standard(identity: &Identity, is_moved_by_hosts: bool) -> Vec<u8> {
    let mut data = vec![0; STANDARD_BYTES];
    data[2] = 0x06; // SPC-4
    data[3] = 0x12; // HISUP, response data format 2
    data[4] = u8::try_from(STANDARD_BYTES - 5).expect("checked below");
    // TPGS: implicit ALUA, or both implicit and explicit. Also third-party copy (3PC).
    data[5] = if is_moved_by_hosts { 0x38 } else { 0x18 };
    data[6] = 0x10; // MULTIP
    data[7] = 0x02; // CMDQUE
    data[8..16].copy_from_slice(VENDOR);
    data[16..32].copy_from_slice(PRODUCT);
    data[32..36].copy_from_slice(&identity.revision);
    for (index, version) in VERSION_DESCRIPTORS.iter().enumerate() {
        let at = 58 + index * 2;
        data[at..at + 2].copy_from_slice(&version.to_be_bytes());
    }
    data
}

/// INQUIRY data for a nonexistent logical unit: peripheral qualifier 011b, type 1Fh.
pub(super) fn missing(cdb: &Cdb) -> Outcome {
    without_unit(cdb, 0x7f)
}

/// INQUIRY data for a logical unit that is not connected at the moment: peripheral qualifier 001b. With type 1Fh, Linux
/// creates no device, so a later rescan finds the unit.
pub(super) fn disconnected(cdb: &Cdb) -> Outcome {
    without_unit(cdb, 0x3f)
}

fn without_unit(cdb: &Cdb, peripheral: u8) -> Outcome {
    if cdb.bit(1, 0) {
        return Err(Sense::invalid_cdb_bit(1, 0).into());
    }
    let mut data = vec![0; 36];
    data[0] = peripheral;
    data[2] = 0x06;
    data[3] = 0x12;
    data[4] = 31;
    data[8..16].copy_from_slice(VENDOR);
    data[16..32].copy_from_slice(PRODUCT);
    data[32..36].copy_from_slice(b"0000");
    Ok(Reply::parameters(data, usize::from(cdb.u16(3))))
}

const STANDARD_BYTES: usize = 96;
const _: () = assert!(STANDARD_BYTES - 5 < 256);

/// SAM-5, iSCSI, SPC-4 and SBC-3, each as "no version claimed".
const VERSION_DESCRIPTORS: [u16; 4] = [0x00a0, 0x0960, 0x0460, 0x04c0];
