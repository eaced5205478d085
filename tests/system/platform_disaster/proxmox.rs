//! The disaster with the Proxmox plugin, which finds its disks by their names alone.

use std::process::Command;

use super::site::{HOST, Site};
use super::{Driver, fail_over_and_back};
use crate::support::platform::sources;
use crate::support::service::{errors, finish};

#[test]
#[ignore = "a whole failover and failback; make test-full runs it"]
fn guests_continue_at_the_third_site_and_return() {
    fail_over_and_back::<Plugin>();
}

struct Plugin {
    /// The folder, the nodes and the fingerprint.
    settings: [String; 3],
}

impl Plugin {
    fn call(&self, arguments: &[&str]) -> Vec<String> {
        let mut perl = Command::new("/usr/bin/perl");
        perl.current_dir(sources()).args(["-T", "-Ideploy/proxmox", "-Itests/support/proxmox"]);
        perl.args(["tests/support/proxmox/call.pl", env!("CARGO_BIN_EXE_gemel")]);
        perl.args(&self.settings).arg(HOST).args(arguments);
        let ended = finish(perl);
        assert!(ended.status.success() && ended.stderr.is_empty(), "{arguments:?}: {}", errors(&ended));
        String::from_utf8(ended.stdout).unwrap().lines().map(str::to_owned).collect()
    }
}

impl Driver for Plugin {
    const GROUP_BY: &'static str = "pve-vm";
    const BUSY: [&'static str; 2] = ["vm-100-disk-0", "vm-100-disk-1"];
    const RESTORED: &'static str = "vm-101-disk-0";
    const ORIGINAL: &'static str = "vm-900-disk-0";
    const CLONES: [&'static str; 2] = ["base-900-disk-0/vm-102-disk-0", "base-900-disk-0/vm-103-disk-0"];
    const SCRATCH: Option<&'static str> = Some("vm-100-cloudinit");

    fn connect(site: &Site<'_>) -> Self {
        let plugin =
            Self { settings: [site.dir.display().to_string(), site.api.clone(), site.fingerprint.clone()] };
        plugin.call(&["add", &std::fs::read_to_string(site.dir.join("token")).unwrap()]);
        plugin
    }

    fn create(&mut self, name: &str) {
        assert_eq!(self.call(&["alloc", name]), [name]);
    }

    fn delete(&mut self, name: &str) {
        self.call(&["free", name]);
    }

    fn make_template(&mut self, name: &str) -> String {
        self.call(&["template", name]).remove(0)
    }

    fn clone_template(&mut self, template: &str, name: &str) {
        assert_eq!(self.call(&["clone", template, name]), [name]);
    }

    fn discover(&mut self, _: &Site<'_>) -> Vec<String> {
        self.call(&["list"])
    }

    fn map(&mut self, name: &str) -> String {
        self.call(&["activate", name]).remove(0)
    }
}
