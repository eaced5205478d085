//! The conversion of pools that released programs wrote (scripts/pool-fixture.sh), with power cuts at any point.

use std::process::Command;

use gemel_array::superblock::FORMAT_VERSION;

use super::*;

#[test]
fn a_full_released_pool_converts_with_a_power_cut_at_any_point() {
    let (rig, store) = convert("pool-7-full", 4);
    let usage = store.usage();
    assert_eq!((usage.used_bytes, usage.capacity_bytes), (15_482 * 4096, 15_482 * 4096));
    assert!(store.compression().saved_bytes > 6 << 20);
    let [_, clone, copy, filler] = Vec::from_iter(store.volumes().iter().map(|volume| volume.0))[..] else {
        panic!("the fixture has four volumes")
    };
    let read = |volume, count| rig.block_on(store.read(volume, BlockAddress(0), count)).unwrap().concat();
    // Enough to reuse every segment.
    for turn in 0..1500 {
        let data = AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze();
        let block = |offset| BlockWrite::block(BlockAddress(turn * 7919 % 1768 * 8 + offset), data.clone());
        let writes = Vec::from_iter((0..8).map(block));
        let _prepared = rig.block_on(store.prepare(filler, &writes));
        rig.block_on(store.append(filler, Version { epoch: 100, sequence: turn }, writes)).unwrap();
    }
    let mut cloned = text("first");
    cloned[1 << 20..2 << 20].fill(0);
    assert!(read(clone, 1024) == cloned && read(copy, 1024) == text("second"));
    assert!(read(filler, 14_144) == vec![7; 14_144 * BLOCK_SIZE]);
}

#[test]
fn pools_of_every_released_format_convert_with_a_power_cut_at_any_point() {
    for (name, disks) in [("pool-3", 4), ("pool-5", 7), ("pool-6", 7), ("pool-7", 10)] {
        convert(name, disks);
    }
}

/// Opens a fixture again and again, with a power cut after one more write or flush per disk each time.
fn convert(name: &str, disks: usize) -> (Rig, Store) {
    let mut rig = Rig::new(1, 3);
    rig.media = (0..disks).map(|number| load(&rig, name, number)).collect();
    let released = Vec::from_iter(rig.media.iter().map(|medium| medium.copy()));
    let operations = || {
        rig.media
            .iter()
            .map(|medium| medium.counters())
            .map(|counters| counters.writes + counters.flushes)
            .sum::<u64>()
    };
    let (mut cuts, mut conversions, mut used) = (0, 0, None);
    let store = loop {
        let (mut opened, limit) = (rig.start_opening(), operations() + cuts * disks as u64);
        let is_open = loop {
            let is_open = opened.try_recv() != Ok(None);
            if is_open || operations() > limit {
                break is_open;
            }
            rig.wait(Duration::from_micros(20));
        };
        rig.cut_power();
        let store = rig.open();
        assert_eq!(store.array().format_version(), FORMAT_VERSION, "{name}, cut {cuts}");
        conversions += store.statistics().checkpoints.get();
        let data = store.volumes()[0].0;
        let snapshot = store.snapshots(data).unwrap()[0].version;
        assert!(rig.block_on(store.read(data, BlockAddress(0), 1024)).unwrap().concat() == text("second"));
        assert!(
            rig.block_on(store.read_at(data, snapshot, BlockAddress(0), 1024)).unwrap().concat()
                == text("first")
        );
        assert_eq!(rig.block_on(store.audit_exactly()), Ok(()), "{name}, cut {cuts}");
        assert_eq!(*used.get_or_insert(store.usage().used_bytes), store.usage().used_bytes);
        if is_open {
            break store;
        }
        rig.cut_power();
        rig.media.iter().zip(&released).for_each(|(medium, copy)| medium.put_back(copy));
        cuts += 1;
    };
    assert!(
        (3..=cuts).contains(&conversions),
        "{name}: {conversions} of {cuts} cuts interrupted the conversion"
    );
    (rig, store)
}

fn load(rig: &Rig, name: &str, number: usize) -> Rc<SimulatedMedium> {
    let archive = format!("{}/../../../tests/system/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let file = format!("disk-{number}");
    let bytes = Command::new("tar").args(["-xzOf", &archive, &file]).output().unwrap().stdout;
    let medium = SimulatedMedium::new(&file, bytes.len() as u64, number as u64);
    let (disk, zeros) = (SimulatedDisk::open(&medium, rig.world.borrow().clone()), vec![0; 1 << 16]);
    for (offset, piece) in
        (0..).step_by(zeros.len()).zip(bytes.chunks(zeros.len())).filter(|(_, piece)| **piece != zeros)
    {
        rig.block_on(disk.write(offset, vec![AlignedBuf::copy_of(piece).freeze()])).unwrap();
    }
    rig.block_on(disk.flush()).unwrap();
    medium
}

/// What the script writes to a volume.
fn text(word: &str) -> Vec<u8> {
    let mut bytes = vec![b' '; 1024 * BLOCK_SIZE];
    for (number, block) in bytes.chunks_mut(BLOCK_SIZE).enumerate() {
        let line = format!("{word} {number}");
        block[..line.len()].copy_from_slice(line.as_bytes());
    }
    bytes
}
