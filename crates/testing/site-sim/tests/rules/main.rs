//! Tests of single rules, with the system tests' harness. The programs run on the simulated kernel, in virtual time.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

use gemel_harness as support;
#[cfg(target_arch = "x86_64")]
gemel_site_sim::simulate_tests!();

mod access;
mod disasters;
mod groups;
mod hosts;
mod impact;
mod jobs;
mod operation;
mod pair_management;
mod pair_mirror_setting;
mod pair_verify;
mod platform;
mod points;
mod policies;
mod pool_shrink;
mod pool_space;
mod put_back;
mod recovery_by_label;
mod redundancy;
mod replication;
mod restores;
mod site_switch;
mod volume_changes;

use std::net::SocketAddr;

use gemel_harness::initiator::Session;
use gemel_harness::service::Service;
use gemel_iscsi::initiator::LoginSettings;
use serde_json::Value;

const HOST: &str = "iqn.2026-11.io.gemel:host";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn run(node: &Service, line: &str) -> Vec<Value> {
    node.json(&words(line))
}

/// The error of a command that must fail.
fn refused(node: &Service, line: &str) -> String {
    node.refuse(&words(line)).1
}

fn target_of(node: &Service, volume: &str) -> String {
    run(node, &format!("volume show {volume}"))[0]["target"].as_str().unwrap().to_owned()
}

fn login(node: &Service, target: &str) -> Session {
    Session::open(SocketAddr::from(([127, 0, 0, 1], node.iscsi)), LoginSettings::normal(HOST, target))
        .unwrap()
}

/// Writes, after any unit attentions. Returns whether that succeeded.
fn write(session: &mut Session, mebibyte: u64, byte: u8) -> bool {
    (0..4).any(|_| session.write(0, mebibyte << 11, vec![byte; 1 << 20].into()).unwrap().is_good())
}
