//! `gemel demo` as a user runs it: started, killed, restarted, stopped and resumed.

use std::io::Read;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Command;

use crate::support::demo::{Demo, signal};
use crate::support::service::{errors, finish, wait_until};

fn node_pid(dir: &Path) -> u32 {
    std::fs::read_to_string(dir.join("a/gemeld.pid")).unwrap().trim().parse().unwrap()
}

fn is_running(pid: u32) -> bool {
    std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|command| !command.is_empty())
}

fn restart(dir: &Path) -> std::process::Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_gemel"));
    command.args(["demo", "restart", "a", "--dir"]).arg(dir);
    finish(command)
}

#[test]
fn a_demo_in_a_temporary_folder_leaves_nothing_behind() {
    let demo = Demo::start(&[]);
    let dir = demo.fact("folder");
    assert!(Path::new(&dir).join("a/gemeld.log").exists());
    assert!(demo.fact("url").starts_with("iscsi://127.0.0.1:"));
    let configuration = gemel_node::config::Config::load(&Path::new(&dir).join("a/gemeld.toml")).unwrap();
    assert!(configuration.replication.listen.iter().all(|address| address.ip().is_loopback()));
    let pid = node_pid(Path::new(&dir));
    demo.interrupt();
    assert!(!is_running(pid));
    assert!(!Path::new(&dir).exists());
}

#[test]
fn a_killed_node_needs_a_restart_and_a_killed_demo_is_resumed() {
    let place = tempfile::tempdir().unwrap();
    let dir = place.path().join("demo");
    let argument = dir.display().to_string();
    let mut demo = Demo::start(&["--dir", &argument]);
    let first = node_pid(&dir);
    let refused = restart(&dir);
    assert!(
        refused.status.code() == Some(65) && errors(&refused).contains("is running"),
        "{}",
        errors(&refused)
    );

    signal("-KILL", first);
    demo.wait_for(&format!("node a has stopped; start it again with: gemel demo restart a --dir {argument}"));
    let restarted = restart(&dir);
    assert!(restarted.status.success(), "{}", errors(&restarted));
    let second = node_pid(&dir);
    assert!(second != first && is_running(second));
    demo.wait_for(&format!("node a is running (pid {second})"));

    // The demo and its node are killed; the next demo continues with what is on the disks.
    demo.process.kill().unwrap();
    demo.process.wait().unwrap();
    signal("-KILL", second);
    wait_until("the node is gone", || !is_running(second));
    let demo = Demo::start(&["--dir", &argument]);
    assert!(demo.fact("volume").contains("64M"));
    let third = node_pid(&dir);
    demo.interrupt();
    assert!(!is_running(third) && dir.join("a/disk-1.img").exists());
}

/// Waits for a request and closes the connection without a response, as a node does when it is killed.
fn drop_a_request(listener: &UnixListener) {
    // The HTTP/2 preface is followed by frames. Type 1, HEADERS, starts a request.
    let (mut connection, _) = listener.accept().unwrap();
    connection.read_exact(&mut [0; 24]).unwrap();
    let mut header = [0; 9];
    while header[3] != 1 {
        connection.read_exact(&mut header).unwrap();
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        connection.read_exact(&mut vec![0; length as usize]).unwrap();
    }
}

#[test]
fn a_node_that_dies_during_a_command_is_unreachable() {
    let place = tempfile::tempdir().unwrap();
    let socket = place.path().join("gemeld.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || drop_a_request(&listener));
    let mut command = Command::new(env!("CARGO_BIN_EXE_gemel"));
    command.args(["--cluster", &format!("unix:{}", socket.display()), "volume", "list"]);
    let output = finish(command);
    assert_eq!(output.status.code(), Some(69), "{}", errors(&output));
    assert!(errors(&output).contains("the node stopped responding"), "{}", errors(&output));
}

#[test]
fn a_restart_does_not_mistake_the_killed_process_for_the_new_one() {
    let demo = Demo::start(&[]);
    let dir = Path::new(&demo.fact("folder")).to_owned();
    let killed = node_pid(&dir);
    signal("-KILL", killed);
    wait_until("the node is gone", || !is_running(killed));

    // The new process listens elsewhere, so that the first request always reaches the stand-in for the old one.
    let (path, moved) = (dir.join("a/gemeld.toml"), dir.join("moved.sock"));
    let socket = gemel_node::config::Config::load(&path).unwrap().management.socket;
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replace(socket.to_str().unwrap(), moved.to_str().unwrap())).unwrap();
    std::fs::remove_file(&socket).unwrap();
    let (listener, link) = (UnixListener::bind(&socket).unwrap(), socket.clone());
    let old_process = std::thread::spawn(move || {
        drop_a_request(&listener);
        std::fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink(moved, link).unwrap();
        drop(listener);
    });
    let restarted = restart(&dir);
    assert!(restarted.status.success(), "{}", errors(&restarted));
    old_process.join().unwrap();
    std::fs::remove_file(socket).unwrap();
    demo.interrupt();
}

#[test]
fn two_demos_do_not_share_a_folder() {
    let place = tempfile::tempdir().unwrap();
    let argument = place.path().display().to_string();
    let _first = Demo::start(&["--dir", &argument]);
    let mut second = Command::new(env!("CARGO_BIN_EXE_gemel"));
    second.args(["demo", "--port", "0", "--dir", &argument]);
    let output = finish(second);
    assert!(
        output.status.code() == Some(65) && errors(&output).contains("another demo"),
        "{}",
        errors(&output)
    );
}

#[test]
fn a_folder_without_a_demo_has_nothing_to_restart() {
    let place = tempfile::tempdir().unwrap();
    let output = restart(place.path());
    assert!(
        output.status.code() == Some(64) && errors(&output).contains("there is no demo in"),
        "{}",
        errors(&output)
    );
}
