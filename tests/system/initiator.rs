//! `gemel initiator` on a host without disks, whose programs are stand-ins. `pair_linux_initiator` has a real one.

use std::process::Command;

use crate::support::platform::{Platform, output, sources};

#[test]
fn a_host_spares_other_disks_and_new_exports_and_reports_refusals() {
    if !Command::new("unshare").args(["-rm", "true"]).status().unwrap().success() {
        return gemel_test_support::skip("this machine allows no mount namespaces");
    }
    let platform = Platform::start(&[]);
    platform.pair.list("a", &["volume", "create", "disk", "--size", "1M", "--label", "platform=test"]);
    platform.pair.list("a", &["snapshot", "create", "disk@night"]);
    platform.pair.list("a", &["host", "add", "foreign.test", "iqn.2026-01.org:foreign"]);
    let mut host = platform.command("unshare");
    host.args(["-rm", "sh"]).arg(sources().join("tests/support/mock-host.sh"));
    host.arg(env!("CARGO_BIN_EXE_gemel"));
    assert!(output(host).ends_with("passed\n"));
}
