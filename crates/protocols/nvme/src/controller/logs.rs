//! Get Log Page (NVMe 1.4 section 5.14).

use super::events::{ANA, CHANGED_NAMESPACES, DISCOVERY, RESERVATIONS, State};
use super::{Controller, admin, identify};
use crate::command::{Entry, Reply};
use crate::fields::{Fields, Put};
use crate::status::Status;
use crate::{discovery, io};
use gemel_volume::device::BlockDevice;

impl<D: BlockDevice + 'static> Controller<D> {
    pub(super) fn log_page(&self, entry: &Entry) -> Result<Reply, Status> {
        let (id, offset, is_retained) = (entry.0[40], entry.0.u64_at(48), entry.0[41] & 0x80 != 0);
        if 4 * (u64::from(entry.0.u32_at(42)) + 1) != u64::from(entry.data_bytes()) {
            return Err(Status::SGL_LENGTH_INVALID);
        }
        let mut offset = usize::try_from(offset)
            .ok()
            .filter(|offset| offset.is_multiple_of(4))
            .ok_or(Status::INVALID_FIELD)?;
        let mut state = self.events.state.borrow_mut();
        let mut page = match (id, self.is_discovery()) {
            (DISCOVERY, true) => discovery::log_page(
                state.generation,
                &state.records,
                std::mem::take(&mut offset),
                entry.data_bytes() as usize,
            ),
            (_, true) => return Err(Status::INVALID_LOG_PAGE),
            (ERRORS, _) => vec![0; 64],
            // All spare capacity is left.
            (HEALTH, _) => vec![0, 0, 0, 100],
            (FIRMWARE, _) => format!("\x01\0\0\0\0\0\0\0{:8}", identify::FIRMWARE).into_bytes(),
            (CHANGED_NAMESPACES, _) => match std::mem::take(&mut state.changed_namespaces) {
                many if many.len() > 1024 => vec![0xff; 4],
                few => few.into_iter().flat_map(u32::to_le_bytes).collect(),
            },
            (EFFECTS, _) => effects(),
            (ANA, _) => ana_groups(&state, entry.0[41] & 1 == 0),
            (RESERVATIONS, _) => notification(&mut state),
            _ => return Err(Status::INVALID_LOG_PAGE),
        };
        drop(state);

        if !is_retained {
            self.events.acknowledge(id);
        }
        page.drain(..offset.min(page.len()));
        Ok(Reply::with_data(entry, page))
    }
}

fn effects() -> Vec<u8> {
    let mut page = vec![0; 2048];
    admin::OPCODES.into_iter().for_each(|opcode| page[4 * usize::from(opcode)] = 1);
    io::OPCODES
        .into_iter()
        .for_each(|opcode| page[1024 + 4 * usize::from(opcode)] = 1 | u8::from(io::writes(opcode)) << 1);
    page
}

/// Each namespace is a group, because each volume has its own primary.
fn ana_groups(state: &State, has_members: bool) -> Vec<u8> {
    let group_bytes = if has_members { 36 } else { 32 };
    let mut page = vec![0; 16 + group_bytes * state.namespaces.len()];
    page.put(0, state.generation.to_le_bytes());
    page.put(8, (state.namespaces.len() as u16).to_le_bytes());
    for ((id, namespace), group) in state.namespaces.iter().zip(page[16..].chunks_mut(group_bytes)) {
        group.put(0, id.to_le_bytes());
        group.put(8, namespace.changes.to_le_bytes());
        group[16] = namespace.ana_state;
        if has_members {
            group[4] = 1;
            group.put(32, id.to_le_bytes());
        }
    }
    page
}

fn notification(state: &mut State) -> Vec<u8> {
    let mut page = vec![0; 64];
    if let Some((number, kind, namespace)) = state.notifications.pop_front() {
        page.put(0, number.to_le_bytes());
        page.put(8, [kind, state.notifications.len() as u8]);
        page.put(12, namespace.to_le_bytes());
    }
    page
}

const ERRORS: u8 = 0x01;
const HEALTH: u8 = 0x02;
const FIRMWARE: u8 = 0x03;
const EFFECTS: u8 = 0x05;
