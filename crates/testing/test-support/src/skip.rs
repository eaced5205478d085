//! Tests that this machine cannot run.

use std::fs::OpenOptions;
use std::io::Write;

/// Reports that the calling test, or a part of it, cannot run for lack of a tool or a capability.
///
/// The reason is appended to the file that `GEMEL_SKIP_LOG` names, which `make test` prints in its summary.
///
/// # Panics
/// Under `CI=true`, where nothing may pass by being skipped.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("{}: {}\n", thread.name().unwrap_or("a test"), reason.trim().replace('\n', " "));
    assert!(
        !std::env::var("CI").is_ok_and(|value| value == "true"),
        "CI=true allows no skipped test: {line}"
    );
    print!("skipped: {line}");
    if let Some(path) = std::env::var_os("GEMEL_SKIP_LOG") {
        let mut log = OpenOptions::new().create(true).append(true).open(path).unwrap();
        log.write_all(line.as_bytes()).unwrap();
    }
}
