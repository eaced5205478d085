//! Replays the corpora of the fuzz targets, also truncated and with flipped bits.

use crate::fuzzing;

fn replay(name: &str, target: fn(&[u8]) -> usize) {
    let folder = format!("{}/../../../fuzz/corpus/{name}", env!("CARGO_MANIFEST_DIR"));
    for file in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let bytes = std::fs::read(file.path()).unwrap();
        assert_eq!(target(&bytes) > 0, file.file_name().to_string_lossy().starts_with("valid"), "{file:?}");
        // Only blocks of data lie further on.
        for at in 0..bytes.len().min(200) {
            target(&bytes[..at]);
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                target(&damaged);
            }
        }
    }
}

#[test]
fn frames_decode_the_same_in_chunks_of_any_size() {
    replay("mirror_frames", fuzzing::frames);
}

#[test]
fn mirror_messages_survive_a_round_trip() {
    replay("mirror_message", fuzzing::mirror_message);
}

#[test]
fn forwarded_messages_survive_a_round_trip() {
    replay("forwarded_message", fuzzing::forwarded_message);
}
