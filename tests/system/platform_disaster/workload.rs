//! A machine that writes to two disks in turn, as a database does to its log and its tables.
//!
//! Each step writes its number to the next block of a ring, on the first disk and then on the second, and reads it back. So at any
//! instant, each disk has its latest steps without a gap, and the first is at most one step ahead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use bytes::Bytes;
use gemel_iscsi::initiator::Command;

use crate::support::host::BLOCK_BYTES;
use crate::support::initiator::{Session, SessionError, read_command, write_command};
use crate::support::service::wait_until;

/// The part of a disk that the test uses.
pub const USED_BYTES: usize = RING_BLOCKS as usize * BLOCK_BYTES;
const RING_BLOCKS: u64 = 64;
const MEDIUM_ERROR: u8 = 3;

/// Runs until it is stopped, or its session fails.
pub struct Workload {
    acknowledged: Arc<AtomicU64>,
    is_ending: Arc<AtomicBool>,
    thread: JoinHandle<Result<(), SessionError>>,
}

impl Workload {
    pub fn start(mut session: Session, luns: [u8; 2], after_step: u64) -> Self {
        let (acknowledged, is_ending) =
            (Arc::new(AtomicU64::new(after_step)), Arc::new(AtomicBool::new(false)));
        let (progress, ends) = (acknowledged.clone(), is_ending.clone());
        let thread = std::thread::spawn(move || -> Result<(), SessionError> {
            for step in (after_step + 1..).take_while(|_| !ends.load(Ordering::Relaxed)) {
                for (disk, lun) in luns.into_iter().enumerate() {
                    let (block, data) = (step % RING_BLOCKS, block_of(disk, step));
                    write(&mut session, lun, block, &data)?;
                    assert!(read(&mut session, lun, block, BLOCK_BYTES)? == data, "step {step} is lost");
                }
                progress.store(step, Ordering::Relaxed);
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
            Ok(())
        });
        Self { acknowledged, is_ending, thread }
    }

    /// Waits until the whole ring has been written again. Returns a step that has been acknowledged.
    pub fn wait_for_more(&self) -> u64 {
        let awaited = self.acknowledged.load(Ordering::Relaxed) + RING_BLOCKS;
        wait_until("the workload has written more", || {
            assert!(!self.thread.is_finished(), "the workload has failed");
            self.acknowledged.load(Ordering::Relaxed) >= awaited
        });
        awaited
    }

    /// Stops a workload that must still be running, after more writes.
    pub fn finish(self) -> u64 {
        self.wait_for_more();
        self.stop()
    }

    /// Returns the last acknowledged step.
    pub fn stop(self) -> u64 {
        self.is_ending.store(true, Ordering::Relaxed);
        // The session fails with its node.
        let _ = self.thread.join().unwrap();
        self.acknowledged.load(Ordering::Relaxed)
    }
}

/// Checks that two disks hold one instant of the workload. Returns the last step that both have.
pub fn completed_steps(disks: [Vec<u8>; 2]) -> u64 {
    let [first, second] = [0_usize, 1].map(|disk| {
        let blocks = Vec::from_iter(disks[disk][..USED_BYTES].chunks(BLOCK_BYTES));
        let last =
            blocks.iter().map(|block| u64::from_le_bytes(block[..8].try_into().unwrap())).max().unwrap();
        assert!(last >= RING_BLOCKS, "disk {disk} ends at step {last}");
        for step in last + 1 - RING_BLOCKS..=last {
            assert!(
                block_of(disk, step) == blocks[(step % RING_BLOCKS) as usize],
                "disk {disk} lacks step {step} of {last}"
            );
        }
        last
    });
    assert!(first == second || first == second + 1, "steps {first} and {second} are not one instant");
    second
}

pub fn write(session: &mut Session, lun: u8, block: u64, data: &[u8]) -> Result<(), SessionError> {
    execute(session, &write_command(lun, block * 8, data.len() as u32 / 512, Bytes::copy_from_slice(data)))
        .map(drop)
}

pub fn read(session: &mut Session, lun: u8, block: u64, bytes: usize) -> Result<Vec<u8>, SessionError> {
    execute(session, &read_command(lun, block * 8, bytes as u32 / 512, bytes as u32))
}

/// Repeats a command after a unit attention, or while the disk is not ready.
fn execute(session: &mut Session, command: &Command) -> Result<Vec<u8>, SessionError> {
    let mut result = None;
    wait_until("the disk executes a command", || {
        match session.execute(command.clone()) {
            Ok(outcome) if outcome.is_good() => result = Some(Ok(outcome.data.to_vec())),
            Ok(outcome) => assert_ne!(outcome.sense_codes().map(|(key, _, _)| key), Some(MEDIUM_ERROR)),
            Err(error) => result = Some(Err(error)),
        }
        result.is_some()
    });
    result.unwrap()
}

fn block_of(disk: usize, step: u64) -> Vec<u8> {
    [step.to_le_bytes(), (disk as u64).to_le_bytes()].concat().repeat(BLOCK_BYTES / 16)
}
