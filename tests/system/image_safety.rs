//! Backups that go wrong: an increment on a base with the same CRCs, a truncated restore, and an interrupted export.

use std::io::{Read, Write};
use std::process::{Command, Output, Stdio};

use crate::support::service::{Service, errors, wait_until};
use gemel_base::checksum::Crc32;
use gemel_cluster::state::{Command as Change, ControlState};
use gemel_node::state_directory::StateDirectory;

const MIB: usize = 1 << 20;

/// A MiB of pages that end in their own CRC-32.
fn pages(byte: u8) -> Vec<u8> {
    [&[byte; 4092][..], &Crc32::of(&[byte; 4092]).0.to_le_bytes()].concat().repeat(256)
}

fn command(service: &Service, line: &str) -> Command {
    let mut command = service.gemel_command(&line.split(' ').collect::<Vec<_>>());
    command.current_dir(service.folder.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run(service: &Service, line: &str, input: &[u8]) -> Output {
    let mut child = command(service, line).stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

/// Returns the warnings.
fn succeed(service: &Service, line: &str) -> String {
    let output = run(service, line, &[]);
    assert!(output.status.success(), "{line}: {}", errors(&output));
    errors(&output)
}

fn snapshots(service: &Service) -> Vec<String> {
    let listed = service.json(&["snapshot", "list", "data"]);
    listed.iter().map(|snapshot| format!("data@{}", snapshot["name"].as_str().unwrap())).collect()
}

#[test]
fn equal_crcs_do_not_make_a_base() {
    let service = Service::serving();
    let zeros = || vec![0; MIB];
    let days = [
        [pages(1), pages(2), zeros()],
        [pages(3), pages(2), zeros()],
        [pages(3), zeros(), pages(4)],
        [pages(5), zeros(), pages(4)],
    ];
    let days = days.map(|parts| parts.concat());
    service.fill("data", &days[0][..2 * MIB]);
    succeed(&service, "snapshot create data@0");
    // The node derives each digest from the one before, through growth, holes and deleted snapshots.
    for (day, bytes) in [(1, 2 * MIB), (2, 3 * MIB), (3, 3 * MIB)] {
        succeed(&service, &format!("volume resize data --size {bytes}"));
        service.fill("data", &days[day][..bytes]);
        succeed(&service, &format!("snapshot create data@{day}"));
        for kind in ["changes", "qcow2"] {
            succeed(&service, &format!("volume export data@{day} {day}.{kind} --since {}", day - 1));
        }
        succeed(&service, &format!("snapshot delete data@{}", day - 1));
    }
    assert!(service.succeed(&["event", "list", "--kind", "audit"]).contains("volume import data: done"));
    let import = |file: &str| format!("volume import {file} back --incremental --confirm back");
    let assert_refused = |file: &str| {
        let output = run(&service, &import(file), &[]);
        assert!(errors(&output).contains("does not match the base"), "{file}: {output:?}");
    };
    for kind in ["changes", "qcow2"] {
        service.fill("back", &days[0]);
        assert_refused(&format!("2.{kind}"));
        for (day, data) in days.iter().enumerate().skip(1) {
            // With a snapshot, the import's digest is derived too.
            if kind == "qcow2" {
                succeed(&service, &format!("snapshot create back@{day}"));
            }
            assert_eq!(succeed(&service, &import(&format!("{day}.{kind}"))), "");
            assert_refused(&format!("{day}.{kind}"));
            assert!(service.contents("back") == *data, "{day}.{kind}");
        }
    }

    std::fs::write(service.folder.path().join("2.raw"), &days[2]).unwrap();
    let overlay = "create -q -f qcow2 -b 2.raw -F raw own.qcow2".split(' ');
    assert!(
        Command::new("qemu-img").args(overlay).current_dir(service.folder.path()).status().unwrap().success()
    );
    assert_refused("own.qcow2");
}

#[test]
fn an_increment_does_not_replace_its_backing_file() {
    let service = Service::serving();
    service.fill("data", &pages(1));
    succeed(&service, "snapshot create data@0");
    succeed(&service, "volume export data@0 full.qcow2");
    let output = run(&service, "volume export data full.qcow2 --since 0 --backing ./full.qcow2 --force", &[]);
    assert!(errors(&output).contains("its own backing file"), "{output:?}");
    succeed(&service, "volume import full.qcow2 back");
    assert!(service.contents("back") == pages(1));
}

#[test]
fn a_shrink_is_completed_after_a_crash() {
    let mut service = Service::serving();
    service.fill("data", &pages(1).repeat(2));
    service.end("-KILL");
    // The node had recorded the new size, and freed nothing yet.
    let directory = StateDirectory::open(&service.state_dir()).unwrap();
    let mut state = ControlState::decode(&directory.control().unwrap().unwrap()).unwrap();
    let shrink =
        Change::ResizeVolume { name: "data".parse().unwrap(), size_bytes: 1 << 20, may_shrink: true };
    state.apply(state.applied_index() + 1, shrink).unwrap();
    directory.save_control(&state.encode()).unwrap();
    drop(directory);
    service.start();
    wait_until("the space is free", || service.json(&["volume", "show", "data"])[0]["used_bytes"] == MIB);
    for line in
        ["snapshot create data@small", "volume resize data 2M", "snapshot rollback data@small --confirm data"]
    {
        succeed(&service, line);
    }
    assert!(service.contents("data") == [pages(1), vec![0; MIB]].concat());
}

#[test]
fn an_increment_of_a_shrunk_volume_is_refused_while_data_lies_beyond_its_end() {
    let service = Service::serving();
    for volume in ["data", "back"] {
        service.fill(volume, &pages(1).repeat(2));
    }
    succeed(&service, "snapshot create data@0");
    succeed(&service, "volume resize data 1M --shrink");
    succeed(&service, "volume export data changes --since 0");
    let import = "volume import changes back --incremental --confirm back";
    assert!(errors(&run(&service, import, &[])).contains("resize back --size 1048576 --shrink"));
    succeed(&service, "volume resize back --size 1048576 --shrink");
    succeed(&service, import);
}

#[test]
fn an_increment_of_an_earlier_release_is_not_trusted() {
    let service = Service::serving();
    service.fill("data", &[1; 4096]);
    succeed(&service, "volume resize data --size 8G");
    let released = include_bytes!("../../crates/management/cli/src/image/fixtures/changes-2.bin");
    let check = |option, code, text| {
        let output =
            run(&service, &format!("volume import - data --incremental --confirm data{option}"), released);
        assert!(output.status.code() == Some(code) && errors(&output).contains(text), "{output:?}");
    };
    check("", 65, "only by CRC-32");
    check(" --no-base-check", 0, "");
    check("", 65, "does not match the base");
}

#[test]
fn a_truncated_raw_stream_changes_nothing() {
    let (service, before) = (Service::serving(), vec![7; 2 * MIB]);
    service.fill("data", &before);
    for (option, length) in [("", MIB + 123), ("", 2 * MIB - 512), (" --format raw", MIB)] {
        let output = run(&service, &format!("volume import - data --confirm data{option}"), &vec![8; length]);
        assert!(!output.status.success() && errors(&output).contains("truncated"), "{output:?}");
        assert!(service.contents("data") == before);
    }
}

#[test]
fn an_export_does_not_go_on_with_what_has_taken_a_name() {
    for change in
        [["snapshot delete data@day", ""], ["volume delete data --purge", "volume create data --size 48M"]]
    {
        let mut service = Service::serving();
        service.fill("data", &vec![1; 48 * MIB]);
        succeed(&service, "snapshot create data@day");
        let mut export = command(&service, "volume export data@day -").spawn().unwrap();
        // It blocks on the full pipe, and finds its connection broken when it goes on.
        export.stdout.as_mut().unwrap().read_exact(&mut [0; 100]).unwrap();
        service.end("-KILL");
        service.start();
        for line in change.into_iter().chain(["snapshot create data@day"]).filter(|line| !line.is_empty()) {
            succeed(&service, line);
        }
        assert_eq!(export.wait_with_output().unwrap().status.code(), Some(65), "{change:?}");
    }
}

#[test]
fn an_import_is_resumed_or_given_up_after_the_client_and_the_node_were_killed() {
    let (mut service, line) = (Service::serving(), "volume import - data --confirm data --resume");
    service.fill("data", &vec![0; 48 * MIB]);
    service.fill("other", &vec![0; MIB]);
    for (byte, resumes) in [(1, true), (2, false)] {
        let mut import = command(&service, line).stdin(Stdio::piped()).spawn().unwrap();
        import.stdin.as_mut().unwrap().write_all(&vec![byte; 40 * MIB]).unwrap();
        import.kill().and_then(|()| import.wait()).unwrap();
        service.end("-KILL");
        service.start();
        for line in ["volume export data -", "snapshot create data other@half"] {
            assert!(errors(&run(&service, line, &[])).contains("has not finished"), "{line}");
        }
        if resumes {
            let resumed = run(&service, line, &vec![byte; 48 * MIB]);
            assert!(resumed.status.success() && errors(&resumed).contains("resuming at"), "{resumed:?}");
        } else {
            succeed(&service, "volume delete data");
            succeed(&service, "volume undelete data");
            succeed(
                &service,
                &format!("snapshot rollback {} --confirm data --discard", snapshots(&service)[0]),
            );
        }
        wait_until("the import has ended", || snapshots(&service).is_empty());
        assert!(service.contents("data") == vec![1; 48 * MIB]);
    }
}

#[test]
fn an_export_shows_no_import_that_is_half_undone() {
    let (service, before) = (Service::serving(), vec![1; 48 * MIB]);
    service.fill("data", &before);
    let line = "volume import - data --confirm data --resume";
    let mut import = command(&service, line).stdin(Stdio::piped()).spawn().unwrap();
    import.stdin.as_mut().unwrap().write_all(&vec![2; 40 * MIB]).unwrap();
    import.kill().and_then(|()| import.wait()).unwrap();
    succeed(&service, "job cancel import:data");
    assert!(service.contents("data") == before);
}

#[test]
fn schedules_wait_for_an_import_and_clones_and_rollbacks_are_refused() {
    let (service, image) = (Service::serving(), vec![2; 48 * MIB]);
    service.fill("data", &vec![1; 48 * MIB]);
    service.fill("other", &vec![1; MIB]);
    succeed(&service, "snapshot create data@earlier");
    let mut import = command(&service, "volume import - data --confirm data");
    let mut import = import.stdin(Stdio::piped()).spawn().unwrap();
    import.stdin.as_mut().unwrap().write_all(&image[..40 * MIB]).unwrap();
    for volume in ["data", "other"] {
        succeed(&service, &format!("snapshot schedule {volume} --every 1d --keep 2"));
        succeed(&service, &format!("volume set {volume} --label tier=gold"));
    }
    succeed(&service, "policy add gold --every 1d --keep 2 --consistent");
    succeed(&service, "policy attach gold --label tier=gold");
    wait_until("the other volume has its snapshots", || {
        service.json(&["snapshot", "list", "other"]).len() == 2
    });
    let refused = ["volume clone data copy", "snapshot rollback data@earlier --confirm data"]
        .map(|line| command(&service, line).spawn().unwrap());
    for output in refused.map(|child| child.wait_with_output().unwrap()) {
        assert!(errors(&output).contains("has not finished"), "{output:?}");
    }
    succeed(&service, "snapshot delete data@earlier");

    import.stdin.take().unwrap().write_all(&image[40 * MIB..]).unwrap();
    assert!(import.wait().unwrap().success());
    wait_until("the schedules go on", || {
        let names = snapshots(&service);
        names.len() == 2 && names.iter().all(|name| !name.contains("before-import"))
    });
    assert!(snapshots(&service).iter().all(|name| service.contents(name) == image));
}

#[test]
fn a_time_during_an_import_shows_the_previous_contents() {
    let (service, before) = (Service::serving(), vec![1; 48 * MIB]);
    let open_window = |volume: &str, data: &[u8]| {
        service.fill(volume, data);
        succeed(&service, &format!("snapshot window {volume} 1h"));
        wait_until("there is a recovery point", || {
            service.json(&["volume", "show", volume])[0]["kept_since_ms"].as_u64() > Some(0)
        });
    };
    open_window("data", &before);
    let mut import = command(&service, "volume import - data --confirm data");
    let mut import = import.stdin(Stdio::piped()).spawn().unwrap();
    import.stdin.as_mut().unwrap().write_all(&vec![2; 40 * MIB]).unwrap();
    // Each of these takes a turn in which all volumes get their recovery points.
    for volume in ["first", "second"] {
        open_window(volume, &before[..MIB]);
    }
    succeed(&service, "volume clone data copy --at 0s");
    assert!(service.contents("copy") == before);
    import.kill().and_then(|()| import.wait()).unwrap();
}

#[test]
fn an_import_from_a_file_outlasts_a_restart() {
    let (mut service, image) = (Service::serving(), vec![7; 96 * MIB]);
    std::fs::write(service.folder.path().join("a.raw"), &image).unwrap();
    let import = command(&service, "volume import a.raw data --compress on").spawn().unwrap();
    wait_until("it has begun", || service.succeed(&["event", "list"]).contains("an import is"));
    service.end("-KILL");
    service.start();
    let output = import.wait_with_output().unwrap();
    assert!(output.status.success() && errors(&output).contains("reconnecting"), "{output:?}");
    assert!(errors(&run(&service, "volume import a.raw data --resume", &[])).contains("no import to resume"));
    assert!(
        service.contents("data") == image && service.json(&["volume", "show", "data"])[0]["compress"] == true
    );
}

#[test]
fn a_suspended_import_spares_the_volume_that_has_taken_its_name() {
    let (mut service, other) = (Service::serving(), vec![1; MIB]);
    std::fs::write(service.folder.path().join("a.raw"), vec![7; 96 * MIB]).unwrap();
    let import = command(&service, "volume import a.raw data").spawn().unwrap();
    let signal = |name: &str| {
        assert!(Command::new("kill").args([name, &import.id().to_string()]).status().unwrap().success())
    };
    wait_until("it has begun", || run(&service, "job pause import:data", &[]).status.success());
    signal("-STOP");
    service.end("-KILL");
    service.start();
    wait_until("it is cancelled", || run(&service, "job cancel import:data", &[]).status.success());
    wait_until("its volume is gone", || !run(&service, "volume show data", &[]).status.success());
    service.fill("data", &other);
    signal("-CONT");
    let output = import.wait_with_output().unwrap();
    assert!(!output.status.success() && errors(&output).contains("another volume"), "{output:?}");
    assert!(service.contents("data") == other);
}

#[test]
fn an_interrupted_export_fails_and_deletes_its_snapshot() {
    let service = Service::serving();
    service.fill("data", &vec![7; 16 * MIB]);
    for (format, signal) in [("raw", None), ("qcow2", None), ("raw", Some("-TERM")), ("qcow2", Some("-INT"))]
    {
        let mut export =
            command(&service, &format!("volume export data - --format {format}")).spawn().unwrap();
        // The export then blocks on the full pipe.
        export.stdout.as_mut().unwrap().read_exact(&mut [0; 100]).unwrap();
        assert_eq!(snapshots(&service).len(), 1);
        match signal {
            Some(signal) => assert!(
                Command::new("kill").args([signal, &export.id().to_string()]).status().unwrap().success()
            ),
            None => drop(export.stdout.take()),
        }
        assert_eq!(
            (export.wait().unwrap().code(), snapshots(&service)),
            (Some(74), Vec::new()),
            "{signal:?}"
        );
    }
}
