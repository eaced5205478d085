//! Runs on encrypted disks: opens the disks, and decrypts the media for oracles that inspect them.
//!
//! Everything else is the same as on unencrypted disks. Crashes, torn writes and bit rot must do no additional harm.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use super::{LOG_KEY, PoolUnderTest};
use gemel_array::geometry::MAX_DISKS;
use gemel_array::pool_of;
use gemel_base::buffer::BufferPool;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::Disk;
use gemel_disk::encrypted::cipher::{Cipher, DataKey};
use gemel_disk::encrypted::record::{DATA_START, PoolKey, RECORD_BYTES, RECORD_OFFSETS, Record};
use gemel_disk::encrypted::{EncryptedDisk, InitialKey, read_record};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::World;
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;

impl PoolUnderTest {
    /// All disks that are connected, in the order of [`PoolUnderTest::connected`].
    pub(super) async fn disks(&self, world: &Rc<World>) -> Vec<Rc<dyn Disk>> {
        let mut disks = Vec::new();
        for medium in self.connected() {
            let disk = self.open_on(&medium, world).await;
            // Like the daemon, ignore a disk that was being added and got no superblock.
            if !self.is_being_added(&medium) || pool_of(&disk).await.is_some() {
                disks.push(disk);
            }
        }
        disks
    }

    /// Opens a disk as the daemon does.
    pub(super) async fn open_on(&self, medium: &Rc<SimulatedMedium>, world: &Rc<World>) -> Rc<dyn Disk> {
        let disk: Rc<dyn Disk> = SimulatedDisk::open(medium, world.clone());
        if self.plan.encrypts { open_encrypted(disk, &self.endings).await } else { disk }
    }

    /// The byte offset on a medium at which the pool's data begins.
    pub(super) fn first_byte(&self) -> u64 {
        if self.plan.encrypts { DATA_START } else { 0 }
    }
}

/// Opens an encrypted disk, or prepares a blank one with a random key.
pub async fn open_encrypted(disk: Rc<dyn Disk>, random: &Random) -> Rc<dyn Disk> {
    let buffers = BufferPool::new(1 << 20);
    if let Ok(Ok(found)) = read_record(&disk).await {
        let key = found.record.unwrap(&pool_key()).expect("all disks are under one key");
        return Rc::new(EncryptedDisk::existing(disk, found, key, buffers));
    }
    // A power cut during the first write of the record may have left it unreadable. The disk holds nothing else
    // then.
    let mut key = DataKey::default();
    key[..8].copy_from_slice(&random.next().to_le_bytes());
    let fresh = InitialKey { generation: 1, key, nonce: [0; 12], was_blank: true };
    Rc::new(EncryptedDisk::fresh(disk, &pool_key(), &fresh, buffers))
}

/// Reads a range of a medium as the pool sees it. Returns `None` beyond the end.
pub(super) fn read_medium(medium: &SimulatedMedium, range: Range<u64>) -> Option<Vec<u8>> {
    let copies = RECORD_OFFSETS.map(|offset| medium.peek(offset..offset + RECORD_BYTES as u64));
    let cipher = Record::newest(copies.iter().map(|copy| &copy[..])).ok().and_then(cipher_of);
    let first = if cipher.is_some() { DATA_START } else { 0 };
    if first + range.end > medium.size_bytes() {
        return None;
    }
    let mut bytes = medium.peek(first + range.start..first + range.end);
    if let Some(cipher) = cipher {
        cipher.reveal(range.start / BLOCK_SIZE as u64, &mut bytes);
    }
    Some(bytes)
}

/// A disk's cipher. Recent ciphers are cached, because media are inspected block by block.
fn cipher_of(record: Record) -> Option<Rc<Cipher>> {
    thread_local! {
        static KNOWN: RefCell<Vec<(Record, Rc<Cipher>)>> = const { RefCell::new(Vec::new()) };
    }
    KNOWN.with_borrow_mut(|known| {
        if let Some((_, cipher)) = known.iter().find(|(of, _)| *of == record) {
            return Some(cipher.clone());
        }
        let cipher = Rc::new(Cipher::new(&record.unwrap(&pool_key())?));
        known.truncate(MAX_DISKS - 1);
        known.insert(0, (record, cipher.clone()));
        Some(cipher)
    })
}

fn pool_key() -> PoolKey {
    let mut key = [1; 32];
    key[..16].copy_from_slice(&LOG_KEY.0);
    PoolKey::new(key)
}
