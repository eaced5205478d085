//! Messages survive a round trip, and corruption is detected.

use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::coverage::{Coverage, VOLUME_END};
use crate::message::ReplicaFailure;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, Version};
use gemel_store_api::{
    BlockWrite, ChangedRun, Changes, Extent, MAX_SNAPSHOT_RECORD_BYTES, SnapshotEntry, StoreError,
};

fn version(random: &mut ChaCha8Rng) -> Version {
    Version { epoch: random.random(), sequence: random.random() }
}

fn writes(random: &mut ChaCha8Rng) -> Vec<BlockWrite> {
    match random.random_range(0..10) {
        0 => {
            let record = vec![random.random(); random.random_range(0..=MAX_SNAPSHOT_RECORD_BYTES)];
            return vec![BlockWrite::Snapshot { record: record.into() }];
        }
        1 => return vec![BlockWrite::SnapshotDropped { snapshot: version(random) }],
        _ => {}
    }
    let mut address = random.random_range(0..100u64);
    let mut next = |random: &mut ChaCha8Rng| {
        let (first, count) = (BlockAddress(address), random.random_range(1..50u64));
        if random.random() {
            // Adjacent extents would be decoded as one.
            let blocks = 1 + count % 2;
            address += blocks + random.random_range(1..3u64);
            let mut data = vec![0; blocks as usize * BLOCK_SIZE];
            random.fill_bytes(&mut data);
            let data = Bytes::from(data);
            return BlockWrite::Data(Extent::new(first, data));
        }
        if random.random_ratio(1, 8) {
            address += 1;
            let checksum = random.random::<bool>().then(|| Crc32(random.random()));
            return BlockWrite::Unreadable { address: first, checksum };
        }
        address += count;
        BlockWrite::Hole { address: first, count }
    };
    (0..random.random_range(1..6)).map(|_| next(random)).collect()
}

fn to_replica(random: &mut ChaCha8Rng) -> ToReplica {
    let volume = VolumeId(random.random());
    let stream = StreamId { epoch: random.random(), number: random.random() };
    let address = BlockAddress(random.random());
    match random.random_range(0..14) {
        8 => {
            let mut sequence = 0;
            let mut entry = |random: &mut ChaCha8Rng| {
                sequence += random.random_range(1..9u64);
                let record = vec![random.random(); random.random_range(0..80usize)];
                SnapshotEntry { version: Version { epoch: 3, sequence }, record: record.into() }
            };
            let list = (0..random.random_range(0..5)).map(|_| entry(random)).collect();
            let after = random.random::<bool>().then_some(Version { epoch: 2, sequence: 90 });
            let through = random.random::<bool>().then_some(Version { epoch: 3, sequence: 90 });
            ToReplica::Snapshots { volume, stream, after, through, list }
        }
        9 => {
            let (number, version) = (random.random(), version(random));
            ToReplica::History { volume, stream, number, version, writes: writes(random) }
        }
        10 => ToReplica::Fetch { volume, stream, number: random.random(), address },
        12 => ToReplica::FetchAt { volume, stream, number: random.random(), at: version(random), address },
        13 => ToReplica::RepairAt { volume, stream, at: version(random), writes: writes(random) },
        11 => ToReplica::Repair { volume, stream, version: version(random), writes: writes(random) },
        0 => ToReplica::Begin { volume, stream },
        1 => ToReplica::Join { volume, stream },
        2 => {
            let (version, previous) = (version(random), version(random));
            ToReplica::Write { volume, stream, version, previous, writes: writes(random) }
        }
        3 => {
            let (number, version) = (random.random(), version(random));
            ToReplica::Copy { volume, stream, number, version, writes: writes(random) }
        }
        4 => {
            let (since, at) = (version(random), random.random::<bool>().then(|| version(random)));
            ToReplica::Report { volume, stream, since, at, from: address }
        }
        5 => ToReplica::Passed { volume, stream, cursor: address },
        6 => ToReplica::Finish { volume, stream },
        _ => ToReplica::Settled { volume, stream, version: version(random) },
    }
}

fn from_replica(random: &mut ChaCha8Rng) -> FromReplica {
    let volume = VolumeId(random.random());
    let stream = StreamId { epoch: random.random(), number: random.random() };
    let from = BlockAddress(random.random());
    match random.random_range(0..11) {
        7 => {
            let coverage = Coverage::through(version(random)).raised(from, version(random));
            FromReplica::Reconciled { volume, stream, coverage }
        }
        8 => FromReplica::Damaged { volume, stream, address: from },
        10 => FromReplica::DamagedAt { volume, stream, at: version(random), address: from },
        9 => {
            let mut block = vec![0; BLOCK_SIZE];
            random.fill_bytes(&mut block);
            let block = random.random::<bool>().then(|| Bytes::from(block));
            FromReplica::Fetched { volume, stream, number: random.random(), block }
        }
        0 => {
            let partial = Coverage::through(version(random)).raised(from, version(random));
            let coverage = if random.random() { Coverage::Whole } else { partial };
            FromReplica::Ready { volume, stream, durable: version(random), coverage }
        }
        1 => FromReplica::Durable { volume, stream, version: version(random) },
        2 => FromReplica::Copied { volume, stream, number: random.random() },
        3 => {
            let run = |random: &mut ChaCha8Rng| ChangedRun {
                address: BlockAddress(random.random()),
                count: random.random(),
                version: version(random),
                is_mapped: random.random(),
            };
            let runs = (0..random.random_range(0..5)).map(|_| run(random)).collect();
            let changes = Changes { runs, next: random.random::<bool>().then_some(VOLUME_END) };
            FromReplica::Reported { volume, stream, from, changes }
        }
        4 => FromReplica::Whole { volume, stream },
        5 => FromReplica::Fenced { volume, stream, promised: random.random() },
        _ => {
            let reasons = [
                StoreError::OutOfSpace.into(),
                StoreError::Medium { volume, address: from }.into(),
                StoreError::Offline.into(),
                StoreError::NoSuchVolume(volume).into(),
                ReplicaFailure::Gap { expected: version(random), found: version(random) },
                ReplicaFailure::Records,
                ReplicaFailure::Protocol,
                StoreError::NoSuchSnapshot { volume, snapshot: version(random) }.into(),
                StoreError::TooManySnapshots(volume).into(),
                StoreError::HasClones { volume, clone: VolumeId(random.random()) }.into(),
                StoreError::LineageTooLong(volume).into(),
            ];
            let reason = reasons[random.random_range(0..reasons.len())].clone();
            FromReplica::Failed { volume, stream, reason }
        }
    }
}

#[test]
fn what_is_encoded_is_decoded_again() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for _ in 0..3000 {
        let message = to_replica(&mut random);
        let bytes = Bytes::from(message.encode().concat());
        let decoded = ToReplica::decode(&bytes).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{message:?}"));
        if let ToReplica::Write { writes, .. } = &decoded {
            let within = bytes.as_ptr_range();
            let is_slice = |write: &BlockWrite| match write {
                BlockWrite::Data(extent) => within.contains(&extent.data().as_ptr()),
                _ => true,
            };
            assert!(writes.iter().all(is_slice), "no copy");
        }
        let answer = from_replica(&mut random);
        assert_eq!(FromReplica::decode(&answer.encode()), Ok(answer));
    }
}

#[test]
fn nothing_that_is_damaged_panics_or_passes_for_data() {
    let mut random = ChaCha8Rng::seed_from_u64(2);
    for _ in 0..3000 {
        let mut bytes = to_replica(&mut random).encode().concat();
        let cut = random.random_range(0..bytes.len());
        assert!(ToReplica::decode(&Bytes::copy_from_slice(&bytes[..cut])).is_err());
        let at = random.random_range(0..bytes.len());
        bytes[at] ^= 1 << random.random_range(0..8);
        if let Ok(
            ToReplica::Write { writes, .. }
            | ToReplica::Copy { writes, .. }
            | ToReplica::History { writes, .. },
        ) = ToReplica::decode(&Bytes::from(bytes.clone()))
        {
            for write in writes {
                if let BlockWrite::Data(extent) = write {
                    assert!(extent.each_block().all(|block| block.checksums() == [Crc32::of(block.data())]));
                }
            }
        }
        bytes.truncate(at);
        let _ = FromReplica::decode(&Bytes::from(bytes));
        let mut answer = from_replica(&mut random).encode().to_vec();
        let at = random.random_range(0..answer.len());
        answer[at] ^= 1 << random.random_range(0..8);
        let _ = FromReplica::decode(&Bytes::from(answer.clone()));
        answer.push(0);
        let _ = FromReplica::decode(&Bytes::from(answer));
    }
    for other in [1, 3] {
        let message = Bytes::copy_from_slice(&[other, 1, 0, 0]);
        assert_eq!(ToReplica::decode(&message).err(), Some(WireError::UnknownFormat(other)));
    }
}

#[test]
fn an_extent_is_carried_exactly_as_its_blocks_are() {
    let data = [Bytes::from_iter((1..=18u8).flat_map(|number| [number; BLOCK_SIZE]))];
    let extents = Vec::from_iter(Extent::covering(BlockAddress(7), &data));
    let message = |extents: Vec<Extent>| ToReplica::Repair {
        volume: VolumeId(5),
        stream: StreamId { epoch: 2, number: 1 },
        version: Version::default(),
        writes: extents.into_iter().map(BlockWrite::Data).collect(),
    };
    let (blocks, whole) = (message(extents.iter().flat_map(Extent::each_block).collect()), message(extents));
    let mut bytes = blocks.encode().concat();
    assert_eq!((&whole.encode().concat(), whole.size_bytes()), (&bytes, blocks.size_bytes()));
    let decoded = ToReplica::decode(&bytes.clone().into()).unwrap();
    assert_eq!(Vec::from_iter(decoded.newest_writes().iter().map(BlockWrite::blocks)), [7..23, 23..25]);
    for block in (0..18).rev() {
        bytes[whole.encode()[0].len() + block * BLOCK_SIZE] ^= 1;
        assert_eq!(
            ToReplica::decode(&bytes.clone().into()).unwrap_err(),
            WireError::Damaged(BlockAddress(7 + block as u64))
        );
    }
}
