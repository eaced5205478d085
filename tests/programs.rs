//! What stays out of the programs.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

use std::process::Command;

/// Symbol names contain the names of their crates.
#[test]
fn programs_link_only_what_they_need() {
    let has = |program: &str, name: &str| {
        let mangled = format!("{}{name}", name.len());
        let status = Command::new("grep").args(["-qaF", &mangled, program]).status().unwrap();
        assert!(matches!(status.code(), Some(0 | 1)), "grep: {status}");
        status.success()
    };
    let programs = [
        (env!("CARGO_BIN_EXE_gemeld"), &["gemel_store", "gemel_console"][..], &[][..]),
        (env!("CARGO_BIN_EXE_gemel"), &["gemel_cli"], &["gemel_store", "gemel_data_plane"]),
        (env!("CARGO_BIN_EXE_gemel-witness"), &["gemel_peer"], &["gemel_store", "gemel_console"]),
    ];
    for (path, present, absent) in programs {
        for name in present {
            assert!(has(path, name), "{path} has no symbol of {name}");
        }
        for name in absent.iter().chain(&["gemel_store_sim", "gemel_testkit"]) {
            assert!(!has(path, name), "{path} links {name}");
        }
    }
}
