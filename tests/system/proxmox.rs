//! The Proxmox plugin, with a stand-in for Proxmox's own library (`tests/support/proxmox`).

use std::process::Command;

use crate::support::platform::{Platform, output, sources};
use crate::support::service::errors;

#[test]
fn the_plugin_manages_disks_under_taint_checks() {
    let platform = Platform::start(&["--quota", "1G"]);
    let operator =
        Platform::token(&platform.pair, "operator", &["--scope", "platform=test", "--role", "operator"]);
    let unscoped = Platform::token(&platform.pair, "unscoped", &[]);
    let folder = tempfile::tempdir().unwrap();
    let mut perl = Command::new("/usr/bin/perl");
    perl.current_dir(sources()).args([
        "-T",
        "-Ideploy/proxmox",
        "-Itests/support/proxmox",
        "tests/support/proxmox/volumes.t",
    ]);
    perl.arg(env!("CARGO_BIN_EXE_gemel")).arg(folder.path());
    let ended = perl
        .args([&platform.api, &platform.fingerprint, &platform.token, &operator, &unscoped])
        .output()
        .unwrap();
    assert!(
        ended.status.success() && ended.stderr.is_empty(),
        "{}\n{}",
        String::from_utf8_lossy(&ended.stdout),
        errors(&ended)
    );
}

#[test]
fn perlcritic_accepts_the_plugin() {
    let mut perlcritic = Command::new("perlcritic");
    perlcritic.current_dir(sources().join("deploy/proxmox")).args(["--profile", "perlcriticrc", "PVE"]);
    assert_eq!(output(perlcritic).matches("source OK").count(), 4);
}
