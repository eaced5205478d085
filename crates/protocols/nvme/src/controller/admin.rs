//! The admin commands (NVMe 1.4 section 5).

use std::time::Duration;

use super::Controller;
use super::events::RESERVATIONS;
use crate::command::{ALL_NAMESPACES, Entry, Reply};
use crate::queue::Node;
use crate::status::Status;
use crate::{io, reservation};
use gemel_scsi::forward::Management;
use gemel_scsi::target::lun_field;
use gemel_volume::device::BlockDevice;

impl<D: BlockDevice + 'static> Controller<D> {
    /// Executes an admin command. `None` means that it gets no answer.
    pub(crate) async fn administer(
        &self,
        entry: Entry,
        node: &dyn Node<D>,
        free_queues: &dyn Fn() -> u16,
    ) -> Result<Option<Reply>, Status> {
        let reply = match entry.opcode() {
            // Nothing revives a controller that has expired. One that is shutting down may still get a Keep Alive.
            _ if self.time_left() == Some(Duration::ZERO) => return Ok(None),
            KEEP_ALIVE => {
                self.end_startup();
                self.restart_timer();
                Reply::with_result(0)
            }
            _ if !self.is_live() => return Err(Status::INTERNAL_PATH_ERROR),
            _ if !self.is_ready() => return Err(Status::COMMAND_SEQUENCE_ERROR),
            GET_LOG_PAGE => {
                if entry.0[40] == RESERVATIONS {
                    self.collect_notifications().await;
                }
                self.refresh(node);
                self.log_page(&entry)?
            }
            IDENTIFY => self.identify(&entry).await?,
            ABORT => Reply::with_result((!self.abort(&entry).await).into()),
            SET_FEATURES => Reply::with_result(self.set_feature(&entry, free_queues)?.into()),
            GET_FEATURES => self.feature(&entry).await?,
            EVENT_REQUEST => return Ok(self.events.next().await?.map(Reply::with_result)),
            _ => return Err(Status::INVALID_OPCODE),
        };
        Ok(Some(reply))
    }

    /// Returns whether the command was aborted.
    async fn abort(&self, entry: &Entry) -> bool {
        let tag = io::tag(entry.word(10) as u16, (entry.word(10) >> 16) as u16);
        let lun = self.commands.borrow_mut().get_mut(&tag).map(|(lun, is_aborted)| {
            *is_aborted = true;
            *lun
        });
        match lun.and_then(|lun| self.session()?.manage(lun_field(lun), Management::AbortTask(tag))) {
            Some(aborting) => aborting.await,
            None => false,
        }
    }

    fn set_feature(&self, entry: &Entry, free_queues: &dyn Fn() -> u16) -> Result<u32, Status> {
        let value = entry.word(11);
        match entry.0[40] {
            _ if entry.word(10) >> 31 != 0 => return Err(Status::FEATURE_NOT_SAVEABLE),
            EVENT_CONFIGURATION => self.events.enable(value),
            KEEP_ALIVE_TIMER => self.set_keep_alive(Duration::from_millis(value.into())),
            _ if self.is_discovery() => return Err(Status::INVALID_FIELD),
            QUEUE_COUNT if !self.queues.borrow().is_empty() => return Err(Status::COMMAND_SEQUENCE_ERROR),
            QUEUE_COUNT => {
                let wanted =
                    (value as u16).min((value >> 16) as u16).checked_add(1).ok_or(Status::INVALID_FIELD)?;
                if self.granted_queues() == 0 {
                    self.granted_queues.set(wanted.min(free_queues()));
                }
                return Ok(self.queue_count());
            }
            NOTIFICATION_MASK => {
                let state = &mut *self.events.state.borrow_mut();
                let is_meant = |id: &u32| [ALL_NAMESPACES, *id].contains(&entry.namespace());
                let meant = Vec::from_iter(state.namespaces.keys().copied().filter(is_meant));
                meant.first().ok_or(Status::INVALID_NAMESPACE)?;
                state.notification_masks.extend(meant.into_iter().map(|id| (id, value & 0xe)));
            }
            HOST_IDENTIFIER => return Err(Status::COMMAND_SEQUENCE_ERROR),
            fixed if FIXED_FEATURES.contains(&fixed) && value == 0 => {}
            fixed if FIXED_FEATURES.contains(&fixed) || fixed == PERSISTENCE => {
                return Err(Status::FEATURE_NOT_CHANGEABLE);
            }
            _ => return Err(Status::INVALID_FIELD),
        }
        Ok(0)
    }

    async fn feature(&self, entry: &Entry) -> Result<Reply, Status> {
        let value = match entry.0[40] {
            EVENT_CONFIGURATION => self.events.state.borrow().enabled,
            KEEP_ALIVE_TIMER => self.keep_alive.get().0.as_millis() as u32,
            _ if self.is_discovery() => return Err(Status::INVALID_FIELD),
            QUEUE_COUNT => self.queue_count(),
            HOST_IDENTIFIER if entry.word(11) & 1 != 0 => {
                return Ok(Reply::with_data(entry, self.association.host_id.to_vec()));
            }
            NOTIFICATION_MASK => {
                self.events.state.borrow().notification_masks.get(&entry.namespace()).copied().unwrap_or(0)
            }
            PERSISTENCE => {
                let namespace = io::Namespace::new(self, 0, entry)?;
                reservation::persists(&namespace)
                    .await
                    .map_err(|status| status.unwrap_or(Status::INTERNAL_PATH_ERROR))?
                    .into()
            }
            fixed if FIXED_FEATURES.contains(&fixed) => 0,
            _ => return Err(Status::INVALID_FIELD),
        };
        Ok(Reply::with_result(value.into()))
    }

    fn queue_count(&self) -> u32 {
        u32::from(self.granted_queues().saturating_sub(1)) * 0x1_0001
    }
}

const GET_LOG_PAGE: u8 = 0x02;
const IDENTIFY: u8 = 0x06;
const ABORT: u8 = 0x08;
const SET_FEATURES: u8 = 0x09;
const GET_FEATURES: u8 = 0x0a;
const EVENT_REQUEST: u8 = 0x0c;
const KEEP_ALIVE: u8 = 0x18;
pub(super) const OPCODES: [u8; 7] =
    [GET_LOG_PAGE, IDENTIFY, ABORT, SET_FEATURES, GET_FEATURES, EVENT_REQUEST, KEEP_ALIVE];

const QUEUE_COUNT: u8 = 0x07;
const EVENT_CONFIGURATION: u8 = 0x0b;
const KEEP_ALIVE_TIMER: u8 = 0x0f;
const HOST_IDENTIFIER: u8 = 0x81;
const NOTIFICATION_MASK: u8 = 0x82;
const PERSISTENCE: u8 = 0x83;
/// Arbitration, power management, temperature threshold, error recovery and write atomicity, which are always zero.
const FIXED_FEATURES: [u8; 5] = [0x01, 0x02, 0x04, 0x05, 0x0a];
