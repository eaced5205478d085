//! Keyed checksums. Most pools have them from the start. The others get them while hosts write, and convert their older blocks
//! through crashes and disk faults.

use std::rc::Rc;
use std::time::Duration;

use super::{PoolUnderTest, Theme, executor_sleep};
use gemel_base::block_key::BlockSecret;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::Runtime;
use gemel_base::units::BLOCK_SIZE;
use gemel_store::Store;
use gemel_store_api::{BlockStore, LocalStore};
use gemel_testkit::executor::{Executor, World};

impl PoolUnderTest {
    /// Gives a pool that has none its key at some time within `lifetime`, if this incarnation is due for it.
    pub(super) fn set_key_later(
        &self,
        world: &Rc<World>,
        store: &Store,
        incarnation: u32,
        lifetime: Duration,
    ) {
        if incarnation >= self.plan.keyed_from && !store.array().block_key().is_set() {
            let (delay, store) =
                (world.sleep(lifetime * self.endings.below(100) as u32 / 100), store.clone());
            world.spawn(Box::pin(async move {
                delay.await;
                store.use_keyed_checksums(SECRET).await;
            }));
        }
    }

    /// Waits for the end of the conversion, and checks that it has left no block with a plain CRC.
    pub(super) async fn finish_conversion(&self, executor: &Executor, store: &Store) -> Result<(), String> {
        self.phase.set("converting checksums");
        let (array, key) = (store.array(), store.array().block_key());
        // With two faults, segments may stay unreadable.
        if self.plan.keyed_from == 0 || !key.is_set() || self.plan.theme == Theme::TwoFaults {
            return Ok(());
        }
        while store.conversion_progress().is_some() {
            if !array.is_whole() {
                return Ok(());
            }
            executor_sleep(executor, Duration::from_millis(20)).await;
        }
        for (volume, ..) in store.volumes() {
            for address in (0..self.plan.blocks).map(|address| self.site.block_address(address)) {
                if let Ok(Some(checksum)) = store.checksum(volume, None, address).await
                    && let Ok(data) = store.read(volume, address, 1).await
                    && checksum != key.checksum(&data[0])
                {
                    return Err(format!("{address:?} of {volume:?} has no keyed checksum"));
                }
            }
        }
        Ok(())
    }
}

/// Makes a block end in its own CRC-32, as some applications do. All such pages have the same CRC-32.
pub(super) fn end_in_own_crc(block: &mut [u8]) {
    let (contents, end) = block.split_at_mut(BLOCK_SIZE - 4);
    end.copy_from_slice(&Crc32::of(contents).0.to_le_bytes());
}

pub(super) const SECRET: BlockSecret = [0x6b; 32];
