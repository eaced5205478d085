//! Identify (NVMe 1.4 section 5.15).

use sha2::{Digest, Sha256};

use super::events::{ANA_NOTICES, DISCOVERY_NOTICES, NAMESPACE_NOTICES};
use super::{Controller, VERSION};
use crate::command::{Entry, Reply};
use crate::fields::Put;
use crate::status::Status;
use crate::{io, limits};
use gemel_scsi::logical_unit::LogicalUnit;
use gemel_scsi::session::Presence;
use gemel_volume::device::BlockDevice;

impl<D: BlockDevice + 'static> Controller<D> {
    pub(super) async fn identify(&self, entry: &Entry) -> Result<Reply, Status> {
        let (mut data, id) = (vec![0; IDENTIFY_BYTES], entry.namespace());
        match (entry.0[40], self.session().map(|session| session.inventory())) {
            _ if entry.data_bytes() as usize != IDENTIFY_BYTES => return Err(Status::SGL_LENGTH_INVALID),
            (CONTROLLER, _) => self.describe(&mut data),
            (ACTIVE_NAMESPACES, Some(inventory)) if id < 0xffff_fffe => {
                let all = inventory.luns().into_iter().map(|lun| u32::from(lun) + 1);
                let later = all.filter(|other| *other > id && *other <= limits::NAMESPACES);
                data.chunks_mut(4).zip(later).for_each(|(field, id)| field.put(0, id.to_le_bytes()));
            }
            (kind @ (NAMESPACE | DESCRIPTORS), Some(inventory)) => match inventory.find(io::lun_of(id)?) {
                Presence::Online(_, unit) if kind == NAMESPACE && self.knows_size(entry, &unit).await => {
                    self.describe_namespace(id, &unit, &mut data)
                }
                Presence::Online(_, unit) if kind == DESCRIPTORS && unit.is_up_to_date() => {
                    data.put(0, [&NGUID_DESCRIPTOR[..], &unit.identity().naa()].concat())
                }
                // Hosts remove a namespace whose structure is empty, but not after an error that they may retry.
                Presence::Online(..) | Presence::Offline => {
                    self.events.state.borrow_mut().withheld.insert(id);
                    return Err(Status::ANA_INACCESSIBLE);
                }
                Presence::Missing if kind == NAMESPACE => {}
                Presence::Missing => return Err(Status::INVALID_NAMESPACE),
            },
            _ => return Err(Status::INVALID_FIELD),
        }
        Ok(Reply::with_data(entry, data))
    }

    /// Linux gives a disk the size that any path has reported last, and stops using the paths that reported another.
    async fn knows_size(&self, entry: &Entry, unit: &LogicalUnit<D>) -> bool {
        let Ok(namespace) = io::Namespace::new(self, 0, entry) else { return false };
        unit.serves()
            || unit.is_up_to_date() && namespace.served_blocks().await == Some(unit.geometry().block_count)
    }

    fn describe(&self, data: &mut [u8]) {
        let (subsystem, is_discovery) = (&self.association.subsystem, self.is_discovery());
        data.put_text(4, 20, &hex::encode(Sha256::digest(subsystem))); // SN
        data.put_text(24, 40, "gemel"); // MN
        data.put_text(64, 8, FIRMWARE);
        data[77] = (limits::TRANSFER_BYTES / 4096).ilog2() as u8; // MDTS
        data.put(78, self.id.to_le_bytes());
        data.put(80, VERSION.to_le_bytes());
        data.put(
            92,
            if is_discovery { DISCOVERY_NOTICES } else { NAMESPACE_NOTICES | ANA_NOTICES }.to_le_bytes(),
        );
        data[111] = 1 + u8::from(is_discovery); // CNTRLTYPE
        data[259] = limits::EVENT_REQUESTS as u8 - 1; // AERL
        data[261] = 0x04; // LPA: offsets
        data[320] = 1; // KAS: 100 ms
        data.put(514, limits::QUEUE_ENTRIES.to_le_bytes()); // MAXCMD
        data.put(536, 0x0030_0001u32.to_le_bytes()); // SGLS: in capsules, and by the transport
        data.put(768, subsystem);
        if is_discovery {
            return;
        }
        data[76] = 0x0b; // CMIC: several ports and controllers, ANA
        data[96] = 0x01; // CTRATT: host identifiers of 128 bits
        data[258] = 3; // ACL
        data.put(260, [0x03, 0x06]); // FRMW: one read-only slot. LPA: also the commands' effects
        data.put(342, [ANA_TRANSITION_SECONDS, 0x57]); // ANACAP: no persistent loss, and fixed groups
        // ANAGRPMAX, NANAGRPID, NN and MNAN
        [344, 348, 516, 540]
            .into_iter()
            .for_each(|offset| data.put(offset, limits::NAMESPACES.to_le_bytes()));
        data.put(512, [0x66, 0x44]); // SQES, CQES
        data[520] = 0x2d; // ONCS: Compare, Dataset Management, Write Zeroes, reservations
        data[522] = 0x01; // FUSES: Compare and Write
        data[525] = 0x04; // VWC: no volatile cache, and no Flush of all namespaces
        data.put(1792, (4 + limits::CAPSULE_BYTES / 16).to_le_bytes()); // IOCCSZ
        data[1796] = 1; // IORCSZ
        data[1803] = 1; // MSDBD
    }

    fn describe_namespace(&self, id: u32, unit: &LogicalUnit<D>, data: &mut [u8]) {
        let geometry = unit.geometry();
        let (blocks, block_bytes) = (geometry.block_count, geometry.logical_block_bytes);
        let less_one = |bytes: u32| ((bytes / block_bytes).max(1) as u16 - 1).to_le_bytes();
        let physical = less_one(unit.identity().physical_block_bytes);
        data.put(0, blocks.to_le_bytes()); // NSZE
        data.put(8, blocks.to_le_bytes()); // NCAP
        data.put(16, blocks.min(unit.used_bytes() / u64::from(block_bytes)).to_le_bytes()); // NUSE
        data[24] = 0x13; // NSFEAT: thin, atomic units, preferred sizes
        data.put(30, [0x01, 0xff]); // NMIC: shared. RESCAP: all types, and through power loss
        data[33] = 0x09; // DLFEAT: deallocated blocks read as zeros, and Write Zeroes deallocates
        // NAWUN, NAWUPF, NACWU, NABSN and NABSPF; NPWG, NPWA, NPDG and NPDA
        [34, 36, 38, 40, 44, 64, 66, 68, 70].into_iter().for_each(|offset| data.put(offset, physical));
        data.put(72, less_one(limits::TRANSFER_BYTES)); // NOWS
        data.put(92, id.to_le_bytes()); // ANAGRPID
        data[99] = unit.is_read_only_for(&self.association.host).into(); // NSATTR
        data.put(104, unit.identity().naa()); // NGUID
        data[130] = block_bytes.ilog2() as u8; // LBADS
    }
}

pub(super) const FIRMWARE: &str = env!("CARGO_PKG_VERSION");
const IDENTIFY_BYTES: usize = 4096;
const NAMESPACE: u8 = 0;
const CONTROLLER: u8 = 1;
const ACTIVE_NAMESPACES: u8 = 2;
const DESCRIPTORS: u8 = 3;
const NGUID_DESCRIPTOR: [u8; 4] = [2, 16, 0, 0];
/// A host resets a controller whose transition takes longer.
const ANA_TRANSITION_SECONDS: u8 = 30;
