//! A logical unit of another array as a source. All of its commands are built here, and none changes the unit.

use std::time::Duration;

use futures::future::join_all;

use crate::address::{LunAddress, Portal};
use crate::disk::{Fault, check_geometry};
use crate::session::{Session, invalid};
use crate::{Access, Description};
use gemel_base::buffer::AlignedBuf;
use gemel_cluster::state::migration::SourceIdentity;
use gemel_iscsi::initiator::{Command, Outcome};
use gemel_message::{Message, message};

pub(crate) struct Lun {
    session: Session,
    number: u16,
    pub(crate) capacity: Capacity,
    max_transfer_bytes: usize,
}

#[derive(Default)]
pub(crate) struct Capacity {
    pub(crate) size_bytes: u64,
    sector_bytes: u32,
    physical_sector_bytes: u32,
    /// Whether it is thin, and its unmapped sectors read as zeros.
    has_holes: bool,
}

impl Lun {
    pub(crate) async fn open(
        access: &Access,
        address: &LunAddress,
        portal: &Portal,
    ) -> Result<Self, Message> {
        let session = Session::open(access, &address.target, portal.clone()).await?;
        let mut lun = Self {
            session,
            number: address.lun,
            capacity: Capacity::default(),
            max_transfer_bytes: MAX_TRANSFER_BYTES,
        };
        if optional(lun.execute(&[INQUIRY, 0, 0, 0, 36, 0], 36).await)?.first() != Some(&0) {
            return Err(message!("source-not-a-disk"));
        }
        // TEST UNIT READY takes the unit attentions of a new session.
        for _ in 0..MAX_ATTENTIONS {
            if lun.execute(&[0; 6], 0).await.is_ok() {
                break;
            }
        }
        lun.capacity = lun.read_capacity().await?;
        if let Some(sectors @ 1..) = number(&lun.page(BLOCK_LIMITS).await?, 8, 4) {
            let limit = sectors * u64::from(lun.capacity.sector_bytes);
            lun.max_transfer_bytes = limit.clamp(4096, MAX_TRANSFER_BYTES as u64) as usize;
        }
        Ok(lun)
    }

    pub(crate) async fn describe(&self) -> Result<Description, Message> {
        let Capacity { size_bytes, sector_bytes, physical_sector_bytes, .. } = self.read_capacity().await?;
        if (size_bytes, sector_bytes) != (self.capacity.size_bytes, self.capacity.sector_bytes) {
            return Err(invalid());
        }
        let identifier = match designator(&self.page(DEVICE_IDENTIFICATION).await?) {
            None => self.page(SERIAL_NUMBER).await?.get(4..).and_then(|serial| text("serial", serial)),
            found => found,
        };
        let identifier = identifier.ok_or_else(|| message!("source-has-no-identifier"))?;
        // PERSISTENT RESERVE IN, READ KEYS.
        let keys = optional(self.execute(&[0x5e, 0, 0, 0, 0, 0, 0, 0, 16, 0], 16).await)?;
        Ok(Description {
            partition_sector_bytes: None,
            identity: SourceIdentity {
                identifier,
                size_bytes,
                sector_bytes,
                fingerprint: None,
                modified: None,
            },
            physical_sector_bytes,
            other_user: (number(&keys, 4, 4) > Some(0)).then(|| message!("source-registered")),
        })
    }

    /// Fills the first `length` bytes of the buffer.
    pub(crate) async fn read(
        &self,
        offset: u64,
        length: usize,
        mut buffer: AlignedBuf,
    ) -> Result<AlignedBuf, Fault> {
        let parts = buffer[..length]
            .chunks_mut(self.max_transfer_bytes)
            .zip((offset..).step_by(self.max_transfer_bytes));
        join_all(parts.map(|(part, offset)| self.read_part(offset, part)))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        Ok(buffer)
    }

    async fn read_part(&self, offset: u64, part: &mut [u8]) -> Result<(), Fault> {
        let (length, sector_bytes) = (part.len() as u32, self.capacity.sector_bytes);
        let (first, count) = (offset / u64::from(sector_bytes), length / sector_bytes);
        // READ (10) where it suffices, because old arrays lack READ (16).
        let data = match (first.to_be_bytes(), count.to_be_bytes()) {
            ([0, 0, 0, 0, a @ 0..=0xfe, b, c, d], [0, 0, high, low]) => {
                self.execute(&[0x28, 0, a, b, c, d, 0, high, low, 0], length).await?
            }
            _ => self.execute(&cdb_16([0x88, 0], first, count), length).await?,
        };
        if data.len() != part.len() {
            return Err(Fault::Lost(invalid()));
        }
        part.copy_from_slice(&data);
        Ok(())
    }

    pub(crate) async fn zeros_until(&self, offset: u64) -> Result<u64, Fault> {
        if !self.capacity.has_holes {
            return Ok(offset);
        }
        let sector_bytes = u64::from(self.capacity.sector_bytes);
        // GET LBA STATUS, with one descriptor.
        let status = optional(self.execute(&cdb_16([0x9e, 0x12], offset / sector_bytes, 24), 24).await)?;
        Ok(offset + unmapped_sectors(&status, offset / sector_bytes).unwrap_or(0) * sector_bytes)
    }

    async fn read_capacity(&self) -> Result<Capacity, Message> {
        let long = optional(self.execute(&cdb_16([0x9e, 0x10], 0, 32), 32).await)?;
        let (last, sector_bytes) = match number(&long, 0, 8).zip(number(&long, 8, 4)) {
            Some(found) => found,
            None => {
                let short = self.execute(&[0x25, 0, 0, 0, 0, 0, 0, 0, 0, 0], 8).await?;
                // The highest value stands for any larger one.
                number(&short, 0, 4)
                    .filter(|last| *last < u32::MAX.into())
                    .zip(number(&short, 4, 4))
                    .ok_or_else(invalid)?
            }
        };
        let (size_bytes, sector_bytes) =
            (last.saturating_add(1).saturating_mul(sector_bytes), sector_bytes as u32);
        check_geometry(size_bytes, sector_bytes)?;
        let physical_sector_bytes =
            if long.get(13).is_some_and(|exponent| exponent & 0xf > 0) { 4096 } else { sector_bytes };
        Ok(Capacity {
            size_bytes,
            sector_bytes,
            physical_sector_bytes,
            has_holes: long.get(14).is_some_and(|flags| flags >> 6 == 3),
        })
    }

    /// A page of vital product data; empty if it is not supported.
    async fn page(&self, code: u8) -> Result<Vec<u8>, Fault> {
        let mut page = optional(self.execute(&[INQUIRY, 1, code, 0, 255, 0], 255).await)?;
        page.truncate(
            number(&page, 2, 2).filter(|_| page[1] == code).map_or(0, |length| 4 + length as usize),
        );
        Ok(page)
    }

    async fn execute(&self, cdb: &[u8], length: u32) -> Result<Vec<u8>, Fault> {
        // Peripheral device addressing below 256, and flat space addressing above (SAM-5 section 4.7.7).
        let address = u64::from(if self.number < 256 { self.number } else { self.number | 0x4000 });
        let command =
            Command { lun: (address << 48).to_be_bytes(), ..Command::new(cdb).with_data_in(length) };
        for _ in 0..MAX_BUSY_ANSWERS {
            match self.session.execute(command.clone()).await.map_err(Fault::Lost)? {
                outcome if outcome.is_good() => return Ok(outcome.data),
                Outcome { status: BUSY | TASK_SET_FULL, .. } => tokio::time::sleep(BUSY_PAUSE).await,
                Outcome { status: RESERVATION_CONFLICT, .. } => {
                    return Err(Fault::Lost(message!("source-reserved")));
                }
                outcome => {
                    let (key, code, qualifier) = outcome.sense_codes().unwrap_or_default();
                    let sense = format!("{key:02x}/{code:02x}/{qualifier:02x}");
                    let reason = message!("source-command-failed", status = outcome.status, sense);
                    return match (outcome.service_response, outcome.status, key) {
                        (0, CHECK_CONDITION, RECOVERED_ERROR) => Ok(outcome.data),
                        (0, CHECK_CONDITION, key) if key != UNIT_ATTENTION => Err(Fault::Failed(reason)),
                        _ => Err(Fault::Lost(reason)),
                    };
                }
            }
        }
        Err(Fault::Lost(crate::timed_out()))
    }
}

/// No data for a command that the unit refuses.
fn optional(result: Result<Vec<u8>, Fault>) -> Result<Vec<u8>, Fault> {
    if let Err(Fault::Failed(_)) = result { Ok(Vec::new()) } else { result }
}

fn cdb_16([code, action]: [u8; 2], address: u64, length: u32) -> [u8; 16] {
    (u128::from(code) << 120
        | u128::from(action) << 112
        | u128::from(address) << 48
        | u128::from(length) << 16)
        .to_be_bytes()
}

/// A big-endian field.
fn number(data: &[u8], offset: usize, length: usize) -> Option<u64> {
    Some(data.get(offset..offset + length)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// The deallocated or anchored sectors from `first` on (SBC-3 section 5.7.2).
pub(crate) fn unmapped_sectors(status: &[u8], first: u64) -> Option<u64> {
    let is_unmapped = number(status, 0, 4)? >= 20 && matches!(status.get(20)? & 0xf, 1 | 2);
    number(status, 16, 4)?.checked_sub(first.checked_sub(number(status, 8, 8)?)?).filter(|_| is_unmapped)
}

/// The logical unit's longest NAA designator, or else its EUI-64 or T10 one (SPC-4 section 7.8.6).
pub(crate) fn designator(page: &[u8]) -> Option<String> {
    let (mut rest, mut found) = (page.get(4..)?, Vec::new());
    while let Some(([_, kind, _, length], tail)) = rest.split_first_chunk()
        && let Some((value, tail)) = tail.split_at_checked(usize::from(*length))
    {
        found.extend(matches!((kind & 0x3f, length), (1..=3, 1..)).then_some((kind & 0x3f, length, value)));
        rest = tail;
    }
    match found.into_iter().max()? {
        (1, _, value) => text("t10", value),
        (kind, _, value) => Some(format!("{}.{}", if kind == 3 { "naa" } else { "eui" }, hex::encode(value))),
    }
}

fn text(kind: &str, value: &[u8]) -> Option<String> {
    Some(value.trim_ascii())
        .filter(|value| !value.is_empty())
        .map(|value| format!("{kind}.{}", value.escape_ascii()))
}

const INQUIRY: u8 = 0x12;
const SERIAL_NUMBER: u8 = 0x80;
const DEVICE_IDENTIFICATION: u8 = 0x83;
const BLOCK_LIMITS: u8 = 0xb0;

const CHECK_CONDITION: u8 = 0x02;
const BUSY: u8 = 0x08;
const RESERVATION_CONFLICT: u8 = 0x18;
const TASK_SET_FULL: u8 = 0x28;
const RECOVERED_ERROR: u8 = 1;
const UNIT_ATTENTION: u8 = 6;

/// What Linux sends to a unit that states no limit.
const MAX_TRANSFER_BYTES: usize = 512 << 10;
const MAX_ATTENTIONS: usize = 8;
const MAX_BUSY_ANSWERS: usize = 500;
const BUSY_PAUSE: Duration = Duration::from_millis(20);
