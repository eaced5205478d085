//! Replays the corpora of the fuzz targets, so that what fuzzing once found stays found without a
//! fuzzer.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use gemel_fuzzing::{iscsi, messages, pool, scsi};
use gemel_replication::frame::{Control, Frame};
use gemel_test_support::sources::root;

#[test]
fn pdu() {
    replay("pdu", iscsi::pdu);
}

#[test]
fn login_text() {
    replay("login_text", iscsi::login_text);
}

#[test]
fn connection() {
    replay("connection", iscsi::connection);
}

#[test]
fn superblock() {
    replay("superblock", pool::superblock);
    let valid = Vec::from_iter(corpus("superblock").into_iter().filter(|(file, _)| is_valid(file)));
    assert!(!valid.is_empty());
    for (_, data) in valid {
        let record = pool::decode_superblock(&data[1..], false).unwrap().record;
        assert!(pool::decode_root(&record.root, &record.geometry).unwrap().is_within(&record.geometry));
    }
}

#[test]
fn batch_header() {
    replay("batch_header", gemel_store::fuzzing::batch_header);
}

#[test]
fn checkpoint() {
    replay("checkpoint", gemel_store::fuzzing::checkpoint);
}

#[test]
fn rescue() {
    replay("rescue", |data| drop(gemel_rescue_sim::damage::rescue(data)));
}

#[test]
fn cdb() {
    replay("cdb", scsi::execute_commands);
}

#[test]
fn parameter_lists_of_every_length() {
    replay("parameter_list", |data| {
        (0..=data.len()).for_each(|end| scsi::parse_parameter_list(&data[..end]))
    });
}

#[test]
fn frames_decode_the_same_in_chunks_of_any_size() {
    replay_mirrored("mirror_frames", gemel_mirror_stream::fuzzing::frames);
}

#[test]
fn mirror_messages_survive_a_round_trip() {
    replay_mirrored("mirror_message", messages::mirror_message);
}

#[test]
fn forwarded_messages_survive_a_round_trip() {
    replay_mirrored("forwarded_message", messages::forwarded_message);
}

#[test]
fn replication_frames_decode_and_their_mutations_never_panic() {
    for (file, data) in corpus("replication_frame") {
        assert!(!is_valid(&file) || Frame::decode(&data.into()).is_ok(), "{file:?}");
    }
    replay("replication_frame", |data| damage(data, data.len(), messages::replication_frame));
}

#[test]
fn replication_frames_with_extreme_bytes_never_panic() {
    let data = |blocks: usize| Some(vec![1; blocks * 4096].into());
    let runs = vec![(1..3, data(2)), (3..1 << 39, None), (1 << 39..(1 << 39) + 1, data(1))];
    for frame in [
        Frame::Data { through: 1 << 40, runs },
        Frame::Survey { through: 9, runs: vec![(1..3, Some([7; 32])), (3..9, None)] },
        Frame::Control(Control::Start { base: Some(u64::MAX), from: 3, accepts_hash: true }),
        Frame::Control(Control::CommitHash([255; 32])),
    ] {
        let bytes = frame.encode();
        for (at, value) in (0..bytes.len()).flat_map(|at| [0, 1, 0x80, 0xff].map(|value| (at, value))) {
            let mut damaged = bytes.to_vec();
            damaged[at] = value;
            messages::replication_frame(&damaged);
        }
    }
}

/// Feeds every file of `fuzz/corpus/NAME` to `target`.
fn replay(name: &str, target: impl Fn(&[u8])) {
    for (file, data) in corpus(name) {
        assert!(catch_unwind(AssertUnwindSafe(|| target(&data))).is_ok(), "{name} panics on {file:?}");
    }
}

/// Exactly the valid files decode, and damage to any causes no panic.
fn replay_mirrored(name: &str, target: fn(&[u8]) -> usize) {
    for (file, data) in corpus(name) {
        assert_eq!(target(&data) > 0, is_valid(&file), "{file:?}");
    }
    // Only blocks of data lie further on.
    replay(name, |data| damage(data, data.len().min(200), |data| _ = target(data)));
}

/// Feeds `data` to `target` as it is, and then truncated and with a flipped bit at each of its first `count` bytes.
fn damage(data: &[u8], count: usize, target: impl Fn(&[u8])) {
    target(data);
    for at in 0..count {
        target(&data[..at]);
        for bit in 0..8 {
            let mut damaged = data.to_vec();
            damaged[at] ^= 1 << bit;
            target(&damaged);
        }
    }
}

fn corpus(name: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let folder = root().join("fuzz/corpus").join(name);
    let mut files = Vec::from_iter(std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()));
    files.sort();
    assert!(!files.is_empty(), "{} is empty", folder.display());
    Vec::from_iter(files.into_iter().map(|file| (file.clone(), std::fs::read(file).unwrap())))
}

fn is_valid(file: &Path) -> bool {
    file.file_name().unwrap().to_string_lossy().starts_with("valid")
}
