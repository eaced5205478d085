//! Reservations (NVMe 1.4 section 8.8), as the logical unit's persistent reservations.
//!
//! They belong to a host and not to a path. So all controllers of a host have the same registrant, on both nodes: its name and
//! host identifier, and one relative target port.

use bytes::Bytes;

use crate::command::{Reply, Request};
use crate::controller::Association;
use crate::fields::{Fields, Put};
use crate::io::{ACQUIRE, Namespace, Outcome, REGISTER, REPORT};
use crate::status::Status;
use gemel_scsi::command::Command;
use gemel_scsi::identity::{ALL_PORTS, InitiatorPort, Nexus, TargetPort};
use gemel_scsi::reservation::state::ReservationType;
use gemel_volume::device::BlockDevice;

/// The nexus of a host's controller on the node of `portal_group`.
pub(crate) fn nexus(association: &Association, portal_group: u16) -> Nexus {
    let name = format!("{} {}", association.host, hex::encode(association.host_id));
    Nexus {
        initiator: InitiatorPort { name, isid: [0; 6] },
        target_port: TargetPort { relative_id: ALL_PORTS, portal_group },
    }
}

pub(crate) async fn execute<D: BlockDevice + 'static>(
    namespace: &Namespace<'_, D>,
    Request { entry, data, .. }: &Request,
) -> Outcome<Reply> {
    if entry.opcode() == REPORT {
        // Host identifiers have 128 bits, which only the extended structure can hold.
        (entry.word(11) & 1 != 0).then_some(()).ok_or(HOST_IDENTIFIER_INCONSISTENT)?;
        (4 * (u64::from(entry.word(10)) + 1) == u64::from(entry.data_bytes()))
            .then_some(())
            .ok_or(Status::SGL_LENGTH_INVALID)?;
        return Ok(Reply::with_data(entry, report(namespace).await?));
    }
    let (action, ignores_key, kind) = (entry.0[40] & 7, entry.0[40] & 8 != 0, entry.0[41]);
    let key = |index: usize| {
        data.get(8 * index..8 * index + 8).map(|key| key.u64_at(0)).ok_or(Status::SGL_LENGTH_INVALID)
    };
    let kind = || {
        ReservationType::ALL
            .get(usize::from(kind).wrapping_sub(1))
            .map(|kind| *kind as u8)
            .ok_or(Status::INVALID_FIELD)
    };
    let (action, kind, keys) = match (entry.opcode(), action) {
        (REGISTER, _) => {
            return register(namespace, (action, ignores_key, entry.0[43] >> 6), [key(0)?, key(1)?]).await;
        }
        _ if ignores_key => return Err(Some(Status::INVALID_FIELD)),
        (ACQUIRE, 0) => (RESERVE, kind()?, [key(0)?, 0]),
        (ACQUIRE, 1) => (PREEMPT, kind()?, [key(0)?, key(1)?]),
        (ACQUIRE, 2) => (PREEMPT_AND_ABORT, kind()?, [key(0)?, key(1)?]),
        (ACQUIRE, _) | (_, 2..) => return Err(Some(Status::INVALID_FIELD)),
        (_, 0) => (RELEASE, kind()?, [key(0)?, 0]),
        (_, 1) => (CLEAR, 0, [key(0)?, 0]),
    };
    change(namespace, [action, kind], keys, false).await
}

/// Whether the reservations persist through a power loss.
pub(crate) async fn persists<D: BlockDevice + 'static>(namespace: &Namespace<'_, D>) -> Outcome<bool> {
    Ok(query(namespace, REPORT_CAPABILITIES).await?.get(3).is_some_and(|flags| flags & 1 != 0))
}

async fn register<D: BlockDevice + 'static>(
    namespace: &Namespace<'_, D>,
    (action, ignores_key, persistence): (u8, bool, u8),
    [key, new_key]: [u64; 2],
) -> Outcome<Reply> {
    if action > 2 || persistence == 1 {
        return Err(Some(Status::INVALID_FIELD));
    }
    let persists = if persistence == 0 { persists(namespace).await? } else { persistence == 3 };
    let own = nexus(&namespace.controller.association, 0).initiator.name;
    let registered = registrants(namespace)
        .await?
        .1
        .into_iter()
        .find(|other| other.name == own)
        .map(|registrant| registrant.key);
    // If another controller of the host changes the key meanwhile, the logical unit reports the conflict.
    let keys = match (action, registered) {
        (0, None) => [0, new_key],
        // A new key of zero unregisters, as in SCSI. Older versions of Linux have no other way.
        (0, Some(known)) if new_key == 0 && ignores_key => [known, 0],
        (0, Some(known)) if known == new_key => [known, known],
        (1, Some(known)) if ignores_key || known == key => [known, 0],
        (2, Some(known)) if ignores_key || known == key => [known, new_key],
        (2, None) if ignores_key => [0, new_key],
        _ => return Err(Some(Status::RESERVATION_CONFLICT)),
    };
    change(namespace, [SCSI_REGISTER, 0], keys, persists).await
}

async fn change<D: BlockDevice + 'static>(
    namespace: &Namespace<'_, D>,
    [action, kind]: [u8; 2],
    keys: [u64; 2],
    persists: bool,
) -> Outcome<Reply> {
    let list =
        [keys[0].to_be_bytes(), keys[1].to_be_bytes(), [0, 0, 0, 0, persists.into(), 0, 0, 0]].concat();
    let cdb = [PERSISTENT_RESERVE_OUT, action, kind, 0, 0, 0, 0, 0, list.len() as u8];
    namespace.run(Command::with_data(&cdb, vec![Bytes::from(list)])).await.map(|_| Status::SUCCESS.into())
}

async fn query<D: BlockDevice + 'static>(namespace: &Namespace<'_, D>, action: u8) -> Outcome<Vec<u8>> {
    let cdb = [PERSISTENT_RESERVE_IN, action, 0, 0, 0, 0, 0, 0xff, 0xff];
    Ok(namespace.run(Command::new(&cdb, u16::MAX.into())).await?.concat())
}

struct Registrant {
    name: String,
    key: u64,
    /// The SCSI type of the reservation, if it holds one, and otherwise zero.
    held: u8,
}

/// The generation and the registrants, from READ FULL STATUS.
async fn registrants<D: BlockDevice + 'static>(
    namespace: &Namespace<'_, D>,
) -> Outcome<(u32, Vec<Registrant>)> {
    let status = query(namespace, READ_FULL_STATUS).await?;
    let (header, mut rest) = status.split_at_checked(8).ok_or(Status::INTERNAL_ERROR)?;
    let mut all = Vec::new();
    while let Some((fixed, after)) = rest.split_at_checked(24)
        && let Some((transport_id, after)) = after.split_at_checked(fixed.u32_at(20).swap_bytes() as usize)
    {
        let name = transport_id
            .get(4..)
            .and_then(|name| name.split(|byte| *byte == b',').next())
            .unwrap_or_default();
        all.push(Registrant {
            name: String::from_utf8_lossy(name).into(),
            key: fixed.u64_at(0).swap_bytes(),
            held: fixed[13],
        });
        rest = after;
    }
    Ok((header.u32_at(0).swap_bytes(), all))
}

async fn report<D: BlockDevice + 'static>(namespace: &Namespace<'_, D>) -> Outcome<Vec<u8>> {
    let (persists, (generation, all)) = (persists(namespace).await?, registrants(namespace).await?);
    let kind = ReservationType::ALL.iter().position(|kind| all.iter().any(|one| one.held == *kind as u8));
    let (controller, mut data) = (namespace.controller, vec![0; 64 * (1 + all.len())]);
    let own = nexus(&controller.association, 0).initiator.name;
    data.put(0, generation.to_le_bytes());
    data[4] = kind.map_or(0, |index| index as u8 + 1);
    data.put(5, (all.len() as u16).to_le_bytes());
    data[9] = persists.into();
    for (registrant, bytes) in all.iter().zip(data.chunks_mut(64).skip(1)) {
        bytes.put(0, if registrant.name == own { controller.id } else { 0xffff }.to_le_bytes());
        bytes[2] = (registrant.held != 0).into();
        bytes.put(8, registrant.key.to_le_bytes());
        let host_id = registrant.name.split_once(' ').and_then(|(_, id)| hex::decode(id).ok());
        bytes.put(16, host_id.filter(|id| id.len() == 16).unwrap_or_default());
    }
    Ok(data)
}
const HOST_IDENTIFIER_INCONSISTENT: Status = Status(0x4018);

const PERSISTENT_RESERVE_IN: u8 = 0x5e;
const REPORT_CAPABILITIES: u8 = 2;
const READ_FULL_STATUS: u8 = 3;
const PERSISTENT_RESERVE_OUT: u8 = 0x5f;
const SCSI_REGISTER: u8 = 0;
const RESERVE: u8 = 1;
const RELEASE: u8 = 2;
const CLEAR: u8 = 3;
const PREEMPT: u8 = 4;
const PREEMPT_AND_ABORT: u8 = 5;
