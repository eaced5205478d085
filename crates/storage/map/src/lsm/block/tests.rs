//! Encoding and decoding of data blocks.

use super::*;
use crate::lsm::record::{LogRecord, Row};
use crate::{MapEntry, MapValue};
use gemel_array::Location;
use gemel_array::{SegmentIndex, Slot};
use gemel_base::units::{Version, VolumeId};
use gemel_testkit::random::Random;

fn random_row(random: &Random, start: u64) -> Row {
    let value = match random.below(8) {
        0 => MapValue::Hole,
        1 => MapValue::Lost,
        _ => MapValue::Data {
            place: Location::from_bits(random.next() >> random.below(40)),
            checksum: Crc32(random.next() as u32),
        },
    };
    let end = start + if value == MapValue::Hole { 1 + random.below(1 << 30) } else { 1 };
    let version = Version { epoch: random.below(3) as u32, sequence: random.next() >> random.below(60) };
    let (is_move, counts) = (random.coin(), random.coin());
    let record = LogRecord { version, value, is_move, counts };
    Row { volume: VolumeId(7), start, end, order: 0, record }
}

fn finish(builder: &mut BlockBuilder) -> (Vec<u8>, Vec<Row>) {
    let (mut bytes, rows) = (Vec::new(), builder.rows().each().collect());
    builder.finish((TableId(9), 3), &mut bytes);
    (bytes, rows)
}

fn decode(bytes: &[u8]) -> Option<Vec<Row>> {
    super::decode(bytes).map(|rows| rows.each().collect())
}

/// A row that continues a run.
fn successor(last: &Row, random: &Random) -> Option<Row> {
    let place = Location::from_bits(last.record.place()?.bits().checked_add(SECTORS)?);
    let value = MapValue::Data { place, checksum: Crc32(random.next() as u32) };
    Some(Row { start: last.end, end: last.end + 1, record: LogRecord { value, ..last.record }, ..*last })
}

#[test]
fn data_written_in_sequence_takes_little_more_than_its_checksums() {
    let (random, mut builder) = (Random::new(1), BlockBuilder::new(MAX_ROWS));
    // Writes of 1 MiB, in columns of 86 rows.
    let row = |address: u64| {
        let (write, block) = (address / 256, address as u32 % 256);
        let row = write as u32 * 88 + block % 86;
        let place = Location::of_row(SegmentIndex(77), Slot((block / 86) as u8), row);
        let value = MapValue::Data { place, checksum: Crc32(random.next() as u32) };
        let record = LogRecord::of(MapEntry { version: Version { epoch: 1, sequence: write }, value });
        Row { volume: VolumeId(7), start: address, end: address + 1, order: 0, record }
    };
    let count = (0..).take_while(|address| builder.push(&Stored::of(&row(*address), false), &[])).count();
    let (bytes, rows) = finish(&mut builder);
    assert_eq!((bytes[4], decode(&bytes)), (RUNS_FORMAT, Some(rows)));
    assert!(count > 980, "{count}");
}

#[test]
fn rows_come_back_and_blocks_are_full() {
    for seed in 0..600 {
        let random = Random::new(seed);
        let (mut builder, mut expected) = (BlockBuilder::new(MAX_ROWS), Vec::new());
        let mut address = random.next() >> 20;
        let mean_run = 1 << random.below(10);
        loop {
            let next = expected.last().filter(|_| seed % 2 == 0 && random.below(mean_run) > 0);
            let row = next
                .and_then(|last| successor(last, &random))
                .unwrap_or_else(|| random_row(&random, address));
            if !builder.push(&Stored::of(&row, false), &[]) {
                break;
            }
            expected.push(row);
            address = row.start + random.below(1 << random.below(30));
        }
        let (bytes, rows) = finish(&mut builder);
        assert_eq!(rows, expected);
        // After many runs, one unlike row may widen the columns by more than a quarter of the block.
        assert!(seed % 2 == 0 || bytes[BLOCK_SIZE * 3 / 4..].iter().any(|byte| *byte != 0), "seed {seed}");
        assert!(is_intact(TableId(9), 3, &bytes), "seed {seed}");
        assert!(!is_intact(TableId(9), 4, &bytes) && !is_intact(TableId(8), 3, &bytes));
        let head = Head::of(&bytes).unwrap();
        for address in expected.iter().flat_map(|row| [row.start, row.start + 1, row.end]) {
            let addresses = address..address + 1 + random.below(1 << random.below(32));
            let about = |row: &&Row| row.start < addresses.end && addresses.start < row.end;
            let about: Vec<Row> = expected.iter().filter(about).copied().collect();
            let mut found = Vec::new();
            head.rows_overlapping(&bytes, &addresses, |row| found.push(row)).unwrap();
            assert_eq!(found, about, "seed {seed}, {addresses:?}");
        }
        // A merge passes runs on whole.
        let (runs, mut copy) = (super::decode(&bytes).unwrap(), BlockBuilder::new(MAX_ROWS));
        let taken = runs.stored.iter().take_while(|run| copy.push(run, &runs.checksums));
        let entries = taken.map(Stored::entries).sum::<u64>() as usize;
        assert_eq!(decode(&finish(&mut copy).0).unwrap(), expected[..entries], "seed {seed}");
        assert_eq!(decode(&bytes), Some(expected), "seed {seed}");
    }
}

#[test]
fn arbitrary_bytes_do_not_panic() {
    let random = Random::new(5);
    for _ in 0..2000 {
        let mut bytes: Vec<u8> = (0..BLOCK_SIZE).map(|_| random.next() as u8).collect();
        bytes[4] = [FORMAT, RUNS_FORMAT][random.index(2)];
        bytes[7] %= 2;
        bytes[5] = 0;
        bytes.iter_mut().skip(12).take(60).for_each(|byte| *byte %= 70);
        let _ = decode(&bytes);
        let _ = Head::of(&bytes).map(|head| head.rows_overlapping(&bytes, &(random.next()..u64::MAX), drop));
    }
}

#[test]
fn a_block_reconstructed_from_the_parity_of_another_table_is_not_intact() {
    let reconstructed = |finish: fn(&mut [u8])| {
        let blocks = [(5, 0), (5, 1), (9, 1)].map(|(table, number)| {
            let mut bytes = vec![table + number; BLOCK_SIZE];
            sign(TableId(table.into()), number.into(), &mut bytes);
            finish(&mut bytes);
            assert!(is_intact(TableId(table.into()), number.into(), &bytes));
            bytes
        });
        Vec::from_iter((0..BLOCK_SIZE).map(|at| blocks.iter().fold(0, |sum, block| sum ^ block[at])))
    };
    assert!(is_intact(TableId(9), 0, &reconstructed(|_| ())), "a plain CRC is linear");
    assert!(!is_intact(TableId(9), 0, &reconstructed(scramble_checksum)));
}

#[test]
fn the_scrambled_checksum_keeps_its_stored_form() {
    let mut bytes = [1, 2, 3, 4];
    scramble_checksum(&mut bytes);
    assert_eq!(bytes, [243, 129, 101, 110]);
}
