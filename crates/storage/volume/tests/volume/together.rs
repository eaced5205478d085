//! Writes that are appended together.

use std::slice::from_ref;

use bytes::Bytes;
use futures::future::join;
use gemel_base::checksum::KnownChecksums;
use gemel_volume::device::{BlockDevice, DeviceError};

use crate::Rig;

/// Writes `length` bytes of `fill` at each address.
async fn write(rig: &Rig, writes: &[(u64, usize, u8)]) -> Option<Result<(), DeviceError>> {
    let data: Vec<Bytes> = writes.iter().map(|(_, length, fill)| vec![*fill; *length].into()).collect();
    let known = Vec::from_iter(data.iter().map(|data| KnownChecksums::of(data).unwrap_or_default()));
    let all = writes.iter().zip(&data).zip(&known);
    let writes = Vec::from_iter(all.map(|((write, data), known)| (write.0, from_ref(data), known)));
    rig.volume.write_together(&writes).await
}

/// The first byte of each 4 KiB.
async fn fills(rig: &Rig) -> Vec<u8> {
    rig.volume.read(0, 64).await.unwrap().concat().into_iter().step_by(4096).collect()
}

#[test]
fn writes_in_any_order_are_one_append_under_one_version() {
    let rig = Rig::new(1, 512, 64);
    rig.run(async {
        rig.volume.write(0, vec![vec![9; 32 << 10].into()]).await.unwrap();
        let before = rig.volume.latest_version().sequence;
        assert_eq!(write(&rig, &[(40, 8192, 1), (0, 4096, 2), (8, 4096, 0)]).await, Some(Ok(())));
        assert_eq!(fills(&rig).await, [2, 0, 9, 9, 9, 1, 1, 9]);
        assert_eq!((rig.store.append_count(), rig.volume.latest_version().sequence), (2, before + 1));
        assert_eq!(rig.store.mapped_block_count(), 7, "zeros take no space");
    });
}

#[test]
fn nothing_is_written_if_one_write_overlaps_is_partial_or_out_of_range() {
    let rig = Rig::new(2, 512, 64);
    rig.run(async {
        for odd in [(0, 8192, 2), (17, 4096, 2), (16, 512, 2), (56, 8192, 2), (u64::MAX, 4096, 2)] {
            assert_eq!(write(&rig, &[(8, 4096, 1), odd]).await, None, "{odd:?}");
        }
        assert_eq!(rig.store.append_count(), 0);
    });
}

#[test]
fn no_write_waits_for_the_lock_or_the_space_of_another() {
    let rig = Rig::new(3, 512, 64);
    rig.run(async {
        // A partial write locks its block while it reads the rest.
        let partial = rig.volume.write(1, vec![vec![7; 512].into()]);
        assert_eq!(join(partial, write(&rig, &[(0, 4096, 1), (8, 4096, 1)])).await, (Ok(()), None));
        rig.store.limit_space(2);
        assert_eq!(write(&rig, &[(16, 4096, 1), (32, 4096, 1)]).await, None);
        assert_eq!(fills(&rig).await, [0; 8]);
    });
}

#[test]
fn the_blocks_between_the_writes_do_not_count_as_changed() {
    let rig = Rig::new(4, 512, 64);
    rig.run(async {
        let between = rig.volume.watch(from_ref(&(8..16))).await.unwrap().unwrap();
        let written = rig.volume.watch(from_ref(&(16..24))).await.unwrap().unwrap();
        assert_eq!(write(&rig, &[(0, 4096, 1), (16, 4096, 1)]).await, Some(Ok(())));
        assert_eq!((between.has_changed(), written.has_changed()), (false, true));
    });
}
