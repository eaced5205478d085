//! The program's own refusals. `tests/system/csi.rs` runs it against a pair; this target makes cargo build it for that.

#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
fn bad_settings_end_the_program_with_their_cause() {
    let place = tempfile::tempdir().unwrap();
    std::fs::write(place.path().join("token"), "secret\r\n").unwrap();
    std::fs::write(place.path().join("two"), "two words").unwrap();
    for (arguments, cause) in [
        ("--endpoint s --token-file token", "--controller"),
        ("--endpoint s --controller --token-file none", "cannot read the API token"),
        ("--endpoint s --controller --token-file two", "nothing else"),
        ("--endpoint s --controller --token-file token --fingerprint 12", "SHA-256"),
        ("--endpoint s --controller --token-file token --ca-file token", "no certificate"),
        ("--endpoint token --controller --token-file token", "cannot listen"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_gemel-csi"));
        let output = command
            .current_dir(&place)
            .args(["--api", "127.0.0.1:1"])
            .args(arguments.split(' '))
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(cause), "{arguments}: {errors}");
    }
    assert!(place.path().join("token").is_file());
}
