//! What each release has stored opens whole: a pair, its witness and its third site, as `scripts/record-fixture.sh` left them.

use std::fs;
use std::process::Command;

use gemel_cluster::state::format::NEWEST_FORMAT;

use crate::pool_expansion::format_of;
use crate::support::cluster::NODES;
use crate::support::fixture::{Fixture, HOST, text};
use crate::support::programs;
use crate::support::service::{errors, finish, wait_until};

#[test]
fn a_stopped_site_of_0_1_0_opens() {
    open_stopped("0.1.0");
}

#[test]
fn a_stopped_site_of_0_2_0_opens() {
    open_stopped("0.2.0");
}

#[test]
fn an_old_pair_serves_without_its_witness_and_takes_changes_once_that_is_back() {
    let mut fixture = Fixture::unpack("0.2.0-stopped");
    NODES.into_iter().for_each(|node| fixture.site.start(node));
    NODES.into_iter().for_each(|node| fixture.wait_in_sync(node));
    NODES.into_iter().for_each(|node| fixture.write(node, "db"));
    // That format would purge the deleted volume for its name.
    for change in ["volume create new --size 1M", "volume rename logs deleted --accept-loss"] {
        let refusal = errors(&fixture.gemel("a", change));
        assert!(refusal.contains("must wait until the control state is raised"), "{change}: {refusal}");
    }
    fixture.run("a", "volume purge deleted --confirm deleted");

    fixture.site.start("w");
    wait_until("the format is raised", || !fixture.run("a", "event list --kind format-raised").is_empty());
    fixture.run("a", "volume create new --size 1M");
    fixture.assert_contents();
}

#[test]
fn a_stopped_site_of_0_3_0_opens() {
    open_stopped("0.3.0");
}

#[test]
fn a_stopped_site_of_1_0_0_opens() {
    open_stopped("1.0.0");
}

#[test]
fn a_stopped_site_of_1_1_0_opens() {
    open_stopped("1.1.0");
}

#[test]
fn a_killed_site_of_1_1_0_ends_its_import_migration_rollback_and_switch() {
    open_killed(&[]);
}

#[test]
#[ignore = "`make upgrade` builds that release first"]
fn a_killed_site_ends_its_work_with_members_of_the_previous_release() {
    for previous in [&["far"][..], &["a", "b", "w"], &["a", "w"], &["b"]] {
        open_killed(previous);
    }
}

#[test]
#[ignore = "`make upgrade` builds that release first"]
fn a_member_from_before_the_previous_release_is_refused_with_the_step_to_take() {
    let mut fixture = Fixture::unpack("1.0.0-stopped");
    for member in ["a", "w"] {
        fixture.site.start_from(member, &programs::of_release("REFUSED_PROGRAMS"));
    }
    fixture.site.start("b");
    wait_until("node b says what to do", || {
        let status = String::from_utf8(fixture.site.gemel("b", &["status"]).stdout).unwrap();
        status.contains("upgrade every member to 1.1.0 first")
    });
    wait_until("the command line refuses the old node", || {
        errors(&fixture.gemel("a", "volume list")).contains("upgrade all members to 1.1.0 first")
    });

    let socket = format!("unix:{}", fixture.site.file("a", "gemeld.sock").display());
    let expected = fs::read(fixture.expected("contents/a/db")).unwrap();
    wait_until("the others serve", || {
        let mut export = Command::new(programs::of_release("REFUSED_PROGRAMS").join("gemel"));
        export.args(["--cluster", &socket, "volume", "export", "db", "-"]);
        finish(export).stdout == expected
    });
}

fn open_stopped(version: &str) {
    let mut fixture = Fixture::unpack(&format!("{version}-stopped"));
    fixture.start(&[]);
    for node in fixture.nodes() {
        wait_until("the format is raised", || {
            fixture.run(node, "cluster show")[0]["format"] == NEWEST_FORMAT
        });
    }
    fixture.assert_lists();
    fixture.assert_usable();
    for machine in fixture.nodes() {
        assert_eq!(format_of(&fixture.site.file(machine, "disk-1")), gemel_array::superblock::FORMAT_VERSION);
        // Keyed checksums came with 1.0.0.
        wait_until("all checksums are keyed", || {
            let events = fixture.run(machine, "event list --kind pool-checksums-converted");
            !version.starts_with("0.") || events.iter().any(|event| event["node"] == machine)
        });
    }

    // What this tree has made of it opens too.
    fixture.machines().into_iter().for_each(|machine| fixture.site.kill(machine));
    fixture.start(&[]);
    ["db", "db@monday", "scratch"].into_iter().for_each(|name| fixture.assert_contents_of("a", name));
}

/// The machines in `previous` run the previous release.
fn open_killed(previous: &[&str]) {
    let mut fixture = Fixture::unpack("1.1.0-killed");
    fixture.start(previous);
    let jobs =
        || Vec::from_iter(fixture.run("a", "job list").iter().map(|job| text(&job["name"]).to_owned()));
    for job in ["migration:migrated", "rollback:restored", SWITCH] {
        wait_until(job, || jobs().iter().any(|listed| listed == job));
    }

    // snapshots.md, Import: an import that fails is undone.
    wait_until("the import is undone", || {
        let snapshots = fixture.try_run("a", "snapshot list imported");
        snapshots.is_some_and(|snapshots| snapshots.is_empty())
            && !jobs().iter().any(|job| job.ends_with(":imported"))
    });
    fixture.assert_lists();

    // snapshots.md, Rolling back: it waits for space, and hosts see the restored contents meanwhile.
    fixture.assert_contents_of("a", "restored");
    fixture.run("a", "volume set restored --quota 0");
    wait_until("the rollback has ended", || !jobs().iter().any(|job| job == "rollback:restored"));
    let snapshots = fixture.run("a", "snapshot list restored");
    let mut names = snapshots.iter().map(|snapshot| text(&snapshot["name"]));
    let undo = names.find(|name| name.starts_with("before-rollback-")).unwrap();
    let before = fs::read(fixture.expected("undone-rollback")).unwrap();
    assert!(fixture.export("a", &format!("restored@{undo}")) == before);

    // moving-in.md: the source has a new address.
    let source = format!("iscsi://{}/iqn.2026-11.io.gemel:dr:legacy/0", fixture.site.address("far"));
    fixture.run("a", &format!("volume migrate {source} migrated --limit 0"));
    fixture.run("a", "volume migrate migrated --wait");
    assert_eq!(fixture.run("a", "volume migrate migrated")[0]["phase"], "done");

    // disaster-recovery.md, Switch sites: the last host has gone with the crash, so nothing holds the switch up.
    fixture.assert_usable();
    for machine in ["a", "far"] {
        fixture.run(machine, &format!("job wait {SWITCH}"));
    }
    for volume in ["vm-1-a", "vm-1-b"] {
        fixture.run("far", &format!("access allow {volume} {HOST}"));
        fixture.write("far", volume);
    }
    fixture.run("far", "replication run vm-1-a --wait");
    for volume in ["vm-1-a", "vm-1-b"] {
        assert!(fixture.export("a", volume) == fixture.export("far", volume), "{volume} is not sent back");
    }
}

const SWITCH: &str = "switch:platform=pve";
