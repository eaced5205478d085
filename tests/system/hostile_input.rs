//! A disk image where a small file belongs, and control characters in names and paths.

use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use serde_json::json;

use crate::support::service::{Service, create_disk, errors, finish, wait_until};
use crate::support::web::Web;

const GEMEL: &str = env!("CARGO_BIN_EXE_gemel");
const GEMELD: &str = env!("CARGO_BIN_EXE_gemeld");
const WITNESS: &str = env!("CARGO_BIN_EXE_gemel-witness");
const HOSTILE: &str = "x\u{1b}[2J\u{9b}\r\nFORGED\u{202e}";
const ESCAPED: &str = r"x\u{1b}[2J\u{9b}\r\nFORGED\u{202e}";

/// Runs a program with 400 MB of memory, and an endless standard input.
fn run(words: &[&str]) -> Output {
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -c 0; ulimit -d 400000; exec \"$@\" </dev/zero", "sh"]).args(words);
    finish(command)
}

#[test]
fn a_disk_image_is_refused_wherever_a_small_file_belongs() {
    let mut node = Service::serving();
    let path = |name: &str| node.folder.path().join(name).display().to_string();
    let (image, disk, directory) = (path("image"), path("disk-0"), path("restored"));
    create_disk(image.as_ref(), 8 << 30);
    std::fs::set_permissions(&image, PermissionsExt::from_mode(0o600)).unwrap();
    let socket = format!("unix:{}", node.socket().display());
    let refused = |output: Output, reason: &str| {
        let text = errors(&output);
        assert!(output.status.code().is_some_and(|code| code != 0) && text.contains(reason), "{text}");
    };
    for file in [&*image, "/dev/zero"] {
        refused(run(&[GEMELD, "--config", file]), "too large");
        refused(run(&[WITNESS, "--config", file]), "too large");
        refused(run(&[GEMEL, "--cluster", "127.0.0.1:1", "--identity", file, "status"]), "too large");
        let restore = ["cluster", "restore", file, "--name", "a", "--dir", &directory, "--disk", &disk];
        refused(run(&[&[GEMEL][..], &restore].concat()), "too large");
        refused(
            run(&[
                GEMEL,
                "--cluster",
                &socket,
                "user",
                "add",
                "u",
                "--role",
                "viewer",
                "--password-file",
                file,
            ]),
            "64 KiB",
        );
    }
    refused(run(&[GEMEL, "cluster", "join", "-", "--dir", &directory]), "64 KiB");
    refused(run(&[GEMELD, "rescue", "inspect", "--disk", &disk, "--key-file", &image]), "too large");
    assert!(!std::path::Path::new(&directory).exists());

    node.end("-TERM");
    node.extra = format!("certificate = {image:?}\nkey = {image:?}\n");
    node.configure();
    refused(node.gemeld(&["check-config"]), "too large");
    node.start();
    crate::support::service::wait_until("the status says why", || {
        node.status().to_string().contains("too large")
    });
}

#[test]
fn control_characters_reach_no_terminal_and_no_log() {
    let node = Service::serving();
    let is_harmless = |text: &str| {
        let has_controls = text.contains(|c: char| c != '\n' && c.is_control() || c == '\u{202e}');
        !has_controls && !text.lines().any(|line| line.trim_start().starts_with("FORGED"))
    };
    let shown = |output: Output| {
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &errors(&output);
        assert!(is_harmless(&text), "{text:?}");
        text
    };
    let spare = node.folder.path().join(HOSTILE);
    create_disk(&spare, 256 << 20);
    let (spare, missing) = (spare.to_str().unwrap(), &format!("/none/{HOSTILE}"));

    node.succeed(&["user", "add", "olga", "--role", "administrator", "--link"]);
    let token = node.json(&["user", "token", "create", "olga", "script"]).remove(0);
    let web = Web::new(([127, 0, 0, 1], node.console).into(), &node.state_dir().join("console.pem"));
    let mut script = web.script(token["token"].as_str().unwrap());
    assert_ne!(script.json("POST", "/api/v1/pool/expand", Some(&json!({ "paths": [missing] }))).0, 200);
    shown(node.gemel(&["disk", "spare", "add", spare]));
    wait_until("both are audited", || shown(node.gemel(&["event", "list"])).matches("FORGED").count() >= 2);

    let disks = node.json(&["disk", "list"]);
    let id = disks.iter().find(|disk| disk["path"] == spare).expect("JSON is exact")["id"].as_str().unwrap();
    for command in [
        &["disk", "list"][..],
        &["disk", "locate", id],
        &["disk", "fail", missing],
        &["pool", "expand", missing],
        &["volume", "import", missing, "v"],
        &["cluster", "restore", missing, "--name", "a"],
        &[HOSTILE],
    ] {
        assert!(shown(node.gemel(command)).contains(ESCAPED), "{command:?}");
    }
    for command in
        [&["status"][..], &["pool", "show"], &["--json", "disk", "list"], &["volume", "show", HOSTILE]]
    {
        shown(node.gemel(command));
    }
    for command in [
        &[GEMELD, "--config", missing][..],
        &[WITNESS, "--config", missing],
        &[GEMELD, "rescue", "inspect", "--disk", spare],
    ] {
        assert!(shown(run(command)).contains(ESCAPED), "{command:?}");
    }
    assert!(is_harmless(&node.log()) && node.log().contains("FORGED"), "{:?}", node.log());
}
