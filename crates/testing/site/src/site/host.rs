//! One path of a host to one volume, over iSCSI or NVMe/TCP.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use gemel_counterparts::initiator::{Session, cdb16, read_command, write_command};
use gemel_iscsi::initiator::{Command, LoginSettings};
use gemel_load::{Controller, Endpoint, LoadError, Status};

use crate::contents::{PAGE, Pattern, Write};

pub struct Path {
    transport: Transport,
    sector_bytes: u64,
}

enum Transport {
    Iscsi(Box<Session>, u8),
    Nvme(Box<Controller>),
}

pub enum IoError {
    NoSpace,
    WriteProtected,
    Other(String),
}

impl Path {
    /// The initiator's name selects the protocol.
    pub fn open(endpoint: &Endpoint, sector_bytes: u64) -> Result<Self, IoError> {
        let transport = if endpoint.initiator_name == NQN {
            Transport::Nvme(Box::new(Controller::open(endpoint, Duration::from_secs(30))?))
        } else {
            let session = Session::open(
                endpoint.address,
                LoginSettings::normal(&endpoint.initiator_name, &endpoint.target_name),
            );
            Transport::Iscsi(
                Box::new(session.map_err(|error| IoError::Other(error.to_string()))?),
                endpoint.lun,
            )
        };
        Ok(Self { transport, sector_bytes })
    }

    pub fn read(&mut self, size_bytes: u64) -> Result<Vec<u8>, IoError> {
        let mut data = Vec::with_capacity(size_bytes as usize);
        for offset in (0..size_bytes).step_by(CHUNK as usize) {
            data.extend_from_slice(&self.transfer(offset, CHUNK.min(size_bytes - offset), None)?);
        }
        Ok(data)
    }

    pub fn write(&mut self, write: &Write) -> Result<(), IoError> {
        for first in write.pages.clone().step_by((CHUNK / PAGE) as usize) {
            let pages = first..write.pages.end.min(first + CHUNK / PAGE);
            let (offset, bytes) = (first * PAGE, (pages.end - first) * PAGE);
            if let (Pattern::Zeros, Transport::Iscsi(session, lun)) = (write.pattern, &mut self.transport) {
                // WRITE SAME(16) with the UNMAP bit.
                let mut cdb = cdb16(0x93, offset / self.sector_bytes, (bytes / self.sector_bytes) as u32);
                cdb[1] = 0x08;
                execute(
                    session,
                    &Command::new(&cdb)
                        .to_lun(*lun)
                        .with_data_out(vec![0; self.sector_bytes as usize].into()),
                )?;
            } else {
                self.transfer(offset, bytes, Some(Write { pages, ..*write }.data().into()))?;
            }
        }
        Ok(())
    }

    /// Copies these pages from one volume to the same place in another, each given by its WWID and sector size, with EXTENDED COPY.
    pub fn copy(&mut self, volumes: [(&str, u64); 2], pages: &Range<u64>) -> Result<(), IoError> {
        let Transport::Iscsi(session, lun) = &mut self.transport else { panic!("a copy needs iSCSI") };
        let sectors = |pages: u64| volumes.map(|(_, sector_bytes)| pages * PAGE / sector_bytes);
        // SPC-4 6.4: the header, two identification descriptors, and one segment from block device to block device.
        let mut list = vec![0, 0, 0, 64, 0, 0, 0, 0, 0, 0, 0, 28, 0, 0, 0, 0];
        for (wwid, sector_bytes) in volumes {
            list.extend([0xe4, 0, 0, 0, 1, 3, 0, 16]);
            list.extend(u128::from_str_radix(&wwid[1..], 16).unwrap().to_be_bytes());
            list.extend(sector_bytes.to_be_bytes());
        }
        list.extend([2, 0, 0, 24, 0, 0, 0, 1, 0, 0]);
        list.extend((sectors(pages.end - pages.start)[0] as u16).to_be_bytes());
        list.extend(sectors(pages.start).map(u64::to_be_bytes).concat());
        let command = Command::new(&cdb16(0x83, 0, list.len() as u32)).to_lun(*lun);
        execute(session, &command.with_data_out(list.into())).map(drop)
    }

    fn transfer(&mut self, offset: u64, bytes: u64, data: Option<Bytes>) -> Result<Bytes, IoError> {
        let (first, count) = (offset / self.sector_bytes, (bytes / self.sector_bytes) as u32);
        match (&mut self.transport, data) {
            (Transport::Nvme(controller), data) => {
                Ok(controller.transfer((first, count), bytes as u32, data)?)
            }
            (Transport::Iscsi(session, lun), Some(data)) => {
                execute(session, &write_command(*lun, first, count, data))
            }
            (Transport::Iscsi(session, lun), None) => {
                execute(session, &read_command(*lun, first, count, bytes as u32))
            }
        }
    }
}

impl From<LoadError> for IoError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Status(Status::CAPACITY_EXCEEDED) => Self::NoSpace,
            LoadError::Status(Status::WRITE_PROTECTED) => Self::WriteProtected,
            other => Self::Other(other.to_string()),
        }
    }
}

fn execute(session: &mut Session, command: &Command) -> Result<Bytes, IoError> {
    for _ in 0..16 {
        let outcome = session.execute(command.clone()).map_err(|error| IoError::Other(error.to_string()))?;
        match outcome.sense_codes() {
            _ if outcome.is_good() => return Ok(outcome.data.into()),
            Some((UNIT_ATTENTION, ..)) => {}
            Some(SPACE_ALLOCATION_FAILED) => return Err(IoError::NoSpace),
            Some(WRITE_PROTECTED) => return Err(IoError::WriteProtected),
            sense => return Err(IoError::Other(format!("status {:#x}, sense {sense:x?}", outcome.status))),
        }
    }
    Err(IoError::Other("unit attentions do not end".to_owned()))
}

pub const IQN: &str = "iqn.2026-01.org.example:io";
pub const NQN: &str = "nqn.2026-01.org.example:io";
const CHUNK: u64 = 512 << 10;
const UNIT_ATTENTION: u8 = 6;
const SPACE_ALLOCATION_FAILED: (u8, u8, u8) = (7, 0x27, 7);
const WRITE_PROTECTED: (u8, u8, u8) = (7, 0x27, 0);
