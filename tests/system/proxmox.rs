//! The Proxmox plugin, with a stand-in for Proxmox's own library (`tests/support/proxmox`).

use std::process::Command;

use gemel_iscsi::initiator::LoginSettings;

use crate::support::initiator::Session;
use crate::support::platform::{Platform, output, sources};
use crate::support::service::errors;

#[test]
fn the_plugin_manages_disks_under_taint_checks() {
    let platform = Platform::start(&["--quota", "1G"]);
    let operator =
        Platform::token(&platform.pair, "operator", &["--scope", "platform=test", "--role", "operator"]);
    let unscoped = Platform::token(&platform.pair, "unscoped", &[]);
    run_script(&platform, "volumes.t", &[&operator, &unscoped]);
}

#[test]
fn clusters_and_hosts_keep_their_own_disks() {
    let (platform, initiator) = (Platform::start(&[]), "iqn.2026-01.org:pve3");
    let gemel = |line: &str| platform.pair.list("a", &Vec::from_iter(line.split(' ')));
    gemel(&format!("host add pve3 {initiator}"));
    for disk in 0..2 {
        gemel(&format!("volume create san.vm-300-disk-{disk} --size 1M --label platform=test"));
    }
    gemel("snapshot create san.vm-300-disk-1@pve.vzdump");
    gemel("access allow san.vm-300-disk-1@pve.vzdump host:pve3 --lun auto");
    let allowed = gemel("access allow san.vm-300-disk-0 host:pve3 --lun auto");
    let second = Platform::token(&platform.pair, "second", &["--scope", "platform=second"]);
    let login = LoginSettings::normal(initiator, allowed[0]["target"].as_str().unwrap());
    let _session = Session::open(platform.pair.portal_of("b"), login).unwrap();
    run_script(&platform, "clusters.t", &[&second]);
}

fn run_script(platform: &Platform, name: &str, other_tokens: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let mut perl = Command::new("/usr/bin/perl");
    perl.current_dir(sources()).args(["-T", "-Ideploy/proxmox", "-Itests/support/proxmox"]);
    perl.arg(format!("tests/support/proxmox/{name}")).arg(env!("CARGO_BIN_EXE_gemel")).arg(folder.path());
    perl.args([&platform.api, &platform.fingerprint, &platform.token]).args(other_tokens);
    let ended = perl.output().unwrap();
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
