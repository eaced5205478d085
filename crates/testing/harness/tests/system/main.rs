//! What the programs do, as real processes, when something is left to the defaults.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod disk_names;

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
