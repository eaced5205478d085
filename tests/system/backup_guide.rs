//! Runs the code blocks of `docs/manual/backup.md` with BorgBackup, against a pair of real nodes.
//!
//! The test substitutes the cluster's address, two paths and the number of chains in the settings. Nothing else is changed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use tempfile::TempDir;

use crate::support::cluster::{Cluster, ClusterSettings, NODES};
use crate::support::host::Host;
use crate::support::programs;

const GUIDE: &str = include_str!("../../docs/manual/backup.md");
const VOLUMES: [&str; 2] = ["db", "logs"];

/// Stands in for `gemel`, and closes the output of an export of `logs` after its first bytes.
const FAILING_EXPORT: &str = r#"#!/bin/bash
set -o pipefail
if [[ $* == "volume export logs@"* ]]; then "$REAL_GEMEL" "$@" | head -c 8192; else "$REAL_GEMEL" "$@"; fi
"#;

#[test]
fn the_guide_restores_what_it_backed_up() {
    assert!(
        Command::new("borg").arg("--version").output().is_ok(),
        "borg is missing: scripts/prerequisites.sh test"
    );
    let cluster = Cluster::start(ClusterSettings::default());
    let mut hosts = VOLUMES.map(|volume| {
        let target = cluster.create_volume(volume, "16M", &["--primary", "a"]);
        cluster.wait_in_sync("a", volume);
        Host::new(volume, &target, NODES.map(|node| cluster.portal(node)), 0..1024)
    });
    // 2 MiB for each volume: more than a pipe holds.
    let mut write = |first: usize| {
        for host in &mut hosts {
            for block in (first..first + 512).step_by(32) {
                host.write(block, 32);
            }
        }
    };
    let server = BackupServer::new(&cluster);
    let (full, incremental) = code_block("backup").split_once('\n').unwrap();
    server.succeed(code_block("setup"));
    write(0);
    server.back_up(full);
    write(100);
    server.back_up(incremental);
    server.succeed("gemel volume export db earlier.raw");

    // A failed export leaves no archive, and the next increment covers its changes.
    write(300);
    server.install("gemel", FAILING_EXPORT);
    server.fail(incremental, "exited with status 74");
    server.succeed("rm bin/gemel");
    let archives = server.succeed("borg list --short --consider-checkpoints");
    assert_eq!(
        [".db.", ".logs.", ".config"].map(|part| archives.matches(part).count()),
        [3, 2, 2],
        "{archives}"
    );
    write(500);
    server.back_up(incremental);
    assert_eq!(server.succeed("gemel --json snapshot list db").lines().count(), 1);

    server.succeed(code_block("restore"));
    for volume in VOLUMES {
        server.succeed(&format!("gemel volume export {volume} {volume}.raw"));
        server.succeed(&format!("gemel volume export {volume}-restored - | cmp - {volume}.raw"));
    }
    server.succeed("grep -q 'PRIVATE KEY' main.backup");

    // An earlier backup is restored too. Truncated and misplaced streams do not change it.
    let listed = server.succeed("gemel-backup list");
    let backups: Vec<&str> = listed.lines().collect();
    server.succeed(&format!("gemel-backup restore {} db earlier", backups[1]));
    for (index, filter, option, reason) in [
        (0, "head -c -512", "--format=qcow2", "truncated"),
        (2, "head -c -512", "--incremental", "truncated"),
        (1, "cat", "--incremental", "does not match the base"),
    ] {
        let extract = format!("borg extract --stdout ::{}.db.image", backups[index]);
        server.fail(
            &format!("{extract} | {filter} | gemel volume import - earlier --confirm earlier {option}"),
            reason,
        );
    }
    server.succeed("gemel volume export earlier - | cmp - earlier.raw");

    // A restore that fails leaves no volume with an older state.
    server.succeed(&format!("borg delete ::{}.db.image", backups[1]));
    server.fail(&format!("gemel-backup restore {} db broken", backups[2]), "does not exist");
    server.fail("gemel volume show broken", "broken");

    // Pruning removes the whole of the old chain, and nothing of the new one.
    server.back_up(full);
    let archives = server.succeed("borg list --short");
    let (old_chain, _) = backups[0].split_once('.').unwrap();
    assert!(archives.lines().count() == 3 && !archives.contains(old_chain), "{archives}");

    let replace = "s=db@backup-$(gemel-backup list | cut -d. -f2 | tail -n1); gemel snapshot delete $s; gemel snapshot create $s";
    for (change, name) in [("gemel volume resize db --size 32M", "grown"), (replace, "replaced")] {
        write(name.len());
        server.succeed(&format!("{change}; gemel volume export db now.raw --force"));
        server.back_up(incremental);
        server.succeed(&format!("gemel-backup restore $(gemel-backup list | tail -n1) db {name}"));
        server.succeed(&format!("gemel volume export {name} - | cmp - now.raw"));
    }
}

/// A home directory with the guide's script and settings.
struct BackupServer {
    home: TempDir,
    settings: String,
}

impl BackupServer {
    fn new(cluster: &Cluster) -> Self {
        let socket = format!("unix:{}", cluster.state_directory("a").with_file_name("gemeld.sock").display());
        let mut settings = code_block("settings").to_owned();
        for (example, actual) in [
            ("192.0.2.1,192.0.2.2", socket.as_str()),
            ("/srv/backup/", "$HOME/"),
            ("/root/borg-passphrase", "$HOME/passphrase"),
            ("KEEP_CHAINS=4", "KEEP_CHAINS=1"),
        ] {
            assert!(settings.contains(example), "the guide's settings lack {example}");
            settings = settings.replace(example, actual);
        }
        let server = Self { home: tempfile::tempdir().unwrap(), settings };
        server.succeed("mkdir bin; echo secret >passphrase");
        server.install("gemel-backup", code_block("script"));
        server
    }

    fn install(&self, name: &str, script: &str) {
        let path = self.home.path().join("bin").join(name);
        fs::write(&path, script).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Runs a backup, and waits until the next one gets another name.
    fn back_up(&self, commands: &str) {
        self.succeed(commands);
        std::thread::sleep(Duration::from_secs(1));
    }

    fn succeed(&self, commands: &str) -> String {
        let output = self.run(commands);
        assert!(output.status.success(), "{commands}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn fail(&self, commands: &str, reason: &str) {
        let output = self.run(commands);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(reason), "{commands}: {output:?}");
    }

    fn run(&self, commands: &str) -> Output {
        let (home, built) = (self.home.path(), Path::new(programs::gemel()).parent().unwrap());
        let path = format!("{}/bin:{}:{}", home.display(), built.display(), std::env::var("PATH").unwrap());
        Command::new("timeout")
            .args(["120", "bash", "-euo", "pipefail", "-c"])
            .arg(format!("{}\n{commands}", self.settings))
            .current_dir(home)
            .env_clear()
            .envs([("HOME", home), ("TMPDIR", home)])
            .envs([("PATH", path.as_str()), ("REAL_GEMEL", programs::gemel())])
            .output()
            .unwrap()
    }
}

/// The guide's code block that has this name after its language.
fn code_block(name: &str) -> &'static str {
    let mut blocks = GUIDE.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    blocks.find(|(heading, _)| heading.ends_with(name)).expect("the guide has the block").1
}
