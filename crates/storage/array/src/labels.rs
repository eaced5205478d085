//! Scrubs what a disk has before its segments, and only the next start reads: the superblocks and the path hints.

use std::rc::Rc;

use futures::future::{Either, join_all, select};

use gemel_base::buffer::AlignedBuf;
use gemel_disk::Disk;

use super::disks::{Array, ArrayError};
use super::hints::read_hints;
use super::superblock::{COPY_OFFSETS, SUPERBLOCK_BYTES, Superblock};

impl Array {
    /// Reads the superblocks of the disks in use, and rewrites them if any is damaged. So it does with the hints, if they are
    /// not `paths`. Returns the number of disks that had damage.
    pub async fn scrub_labels(&self, paths: &[String]) -> Result<u64, ArrayError> {
        let membership = self.membership();
        let members = self.live().iter().filter_map(|slot| membership.disk(slot));
        let disks = Vec::from_iter(members.chain(membership.successor().map(|open| open.open.disk.clone())));
        // Both copies were written since this generation, unless a disk has just joined. Commits may go on meanwhile, and a
        // copy that is read during its write may seem torn, so a disk gets a second look.
        let oldest = self.confirmed_generation();
        let check = async |disk| {
            let is_intact =
                self.has_superblocks(disk, oldest).await || self.has_superblocks(disk, oldest).await;
            (!is_intact, read_hints(disk).await != paths)
        };
        // A disk that hangs is left to the watchdog.
        let in_time = async |disk| match select(
            Box::pin(check(disk)),
            self.runtime().sleep(self.stall_limit()),
        )
        .await
        {
            Either::Left((found, _)) => found,
            Either::Right(_) => (false, false),
        };
        let found = join_all(disks.iter().map(in_time)).await;
        let damaged = found.iter().filter(|(is_damaged, _)| *is_damaged).count();
        if damaged > 0 {
            membership.commit_confirmed(|_| {}).await?;
        }
        if found.iter().any(|(_, lacks_hints)| *lacks_hints) {
            self.write_hints(paths).await?;
        }
        Ok(damaged as u64)
    }

    /// Whether both copies are this pool's, and one has at least `generation`.
    async fn has_superblocks(&self, disk: &Rc<dyn Disk>, generation: u64) -> bool {
        let mut newest = 0;
        for offset in COPY_OFFSETS {
            let read = disk.read(offset, AlignedBuf::zeroed(SUPERBLOCK_BYTES)).await;
            match read.ok().and_then(|bytes| Superblock::decode(&bytes).ok()) {
                Some(found) if found.record.pool == self.pool() => {
                    newest = newest.max(found.record.generation)
                }
                _ => return false,
            }
        }
        newest >= generation
    }
}
