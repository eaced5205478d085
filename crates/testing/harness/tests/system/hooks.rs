//! Policies with a command that quiesces the hosts.

use gemel_harness::service::{Service, wait_until};

#[test]
fn a_disk_that_is_deleted_during_the_pre_snapshot_command_gets_no_snapshot() {
    let mut node = Service::new(4);
    let folder = node.folder.path().to_owned();
    let script =
        format!("cd {folder:?}; touch asked; until [ -e done ] || [ ! -e asked ]; do sleep 0.02; done");
    node.extra = format!("[snapshots]\nbefore = [\"sh\", \"-c\", {script:?}]\nafter = [\"true\"]\n");
    node.configure();
    node.format();
    node.start();
    let run = |line: &str| node.json(&Vec::from_iter(line.split(' ')));
    run("volume create kept --size 1M");
    run("volume create gone --size 1M");
    run("policy add both --on 1 --keep 1 --consistent");
    run("policy attach both kept gone");
    wait_until("the command runs", || folder.join("asked").exists());
    run("volume delete gone");
    std::fs::write(folder.join("done"), "").unwrap();
    wait_until("the other disk has its snapshot", || !run("snapshot list kept").is_empty());
    run("policy set both --on 1 --off --window 1h");
    run("volume undelete gone");
    assert!(run("snapshot list gone").is_empty());
}

#[test]
fn the_alert_for_an_unquiesced_snapshot_outlasts_a_rename_and_a_restart() {
    let mut node = Service::new(4);
    let up = node.folder.path().join("up");
    let script = format!("test -e {up:?}");
    node.extra = format!("[snapshots]\nbefore = [\"sh\", \"-c\", {script:?}]\nafter = [\"true\"]\n");
    node.configure();
    node.format();
    node.start();
    for line in
        ["volume create old --size 1M", "policy add monthly --on 1 --keep 1", "policy attach monthly old"]
    {
        node.succeed(&Vec::from_iter(line.split(' ')));
    }
    wait_until("the failure is saved", || node.state_dir().join("unquiesced.json").exists());
    node.succeed(&["volume", "rename", "old", "db"]);
    node.end("-KILL");
    node.start();
    let is_raised = || {
        String::from_utf8_lossy(&node.gemel(&["--json", "status"]).stdout)
            .contains("volume db is not quiesced")
    };
    wait_until("the alert is back", is_raised);
    std::fs::write(up, "").unwrap();
    node.succeed(&["snapshot", "create", "db@quiet"]);
    wait_until("the alert ends", || !is_raised());
}
