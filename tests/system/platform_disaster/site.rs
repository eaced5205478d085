//! A pair or a single node, as its administrator, a platform and one host reach it.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use gemel_iscsi::initiator::LoginSettings;
use serde_json::{Value, json};

use crate::support::initiator::Session;
use crate::support::platform::{Platform, fingerprint_of, output};
use crate::support::service::{Service, wait_until};

/// The platform's scope.
pub const LABEL: &str = "platform=test";
pub const HOST: &str = "worker.test";
const INITIATOR: &str = "iqn.2026-11.io.gemel.host:worker.test:0";

pub struct Site<'a> {
    array: Array<'a>,
    portal: SocketAddr,
    /// Has the file `token`.
    pub dir: PathBuf,
    pub api: String,
    pub fingerprint: String,
}

#[derive(Clone, Copy)]
enum Array<'a> {
    Pair(&'a Platform),
    Node(&'a Service),
}

/// A volume that is mapped to the host.
pub struct Disk {
    pub volume: String,
    pub lun: u8,
}

impl<'a> Site<'a> {
    pub fn of_pair(platform: &'a Platform) -> Self {
        Self {
            array: Array::Pair(platform),
            portal: platform.pair.portal_of("a"),
            dir: platform.pair.dir.clone(),
            api: platform.api.clone(),
            fingerprint: platform.fingerprint.clone(),
        }
    }

    /// Also creates the platform's token.
    pub fn of_node(node: &'a Service) -> Self {
        let certificate = node.state_dir().join("console.pem");
        wait_until("the console has a certificate", || certificate.exists());
        let site = Self {
            array: Array::Node(node),
            portal: SocketAddr::from(([127, 0, 0, 1], node.iscsi)),
            dir: node.folder.path().to_owned(),
            api: format!("127.0.0.1:{}", node.console),
            fingerprint: fingerprint_of(&certificate),
        };
        site.run("user add plugins --role administrator --link");
        let created = site.run(&format!("user token create plugins test --scope {LABEL}"));
        std::fs::write(site.dir.join("token"), created[0]["token"].as_str().unwrap()).unwrap();
        site
    }

    /// Runs an administrator's command, which must succeed.
    pub fn run(&self, line: &str) -> Vec<Value> {
        let arguments = Vec::from_iter(line.split(' '));
        match self.array {
            Array::Pair(platform) => platform.pair.list("a", &arguments),
            Array::Node(node) => node.json(&arguments),
        }
    }

    pub fn by_label(&self, verb: &str) {
        self.run(&format!("replication {verb} --label {LABEL} --confirm {LABEL}"));
    }

    pub fn volumes(&self) -> Vec<Value> {
        self.run(&format!("volume list --label {LABEL}"))
    }

    /// Sends a recovery point of every disk, once the policy replicates it.
    pub fn replicate_all(&self) {
        for volume in self.volumes().iter().filter(|volume| volume["labels"]["scratch"] != "yes") {
            let name = volume["name"].as_str().unwrap();
            wait_until(&format!("the policy replicates {name}"), || {
                self.run("replication list").iter().any(|replication| replication["volume"] == name)
            });
            self.run(&format!("replication run {name} --wait"));
        }
    }

    pub fn wait_until_idle(&self) {
        wait_until("no disk has a session or a rollback", || {
            self.volumes()
                .iter()
                .all(|volume| volume["sessions"] == 0 && volume["rollback_percent"].is_null())
        });
    }

    /// A program that has the platform's settings in its environment.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.envs([("GEMEL_API", &self.api), ("GEMEL_FINGERPRINT", &self.fingerprint)]);
        command.env("GEMEL_TOKEN_FILE", self.dir.join("token"));
        command
    }

    pub fn register_host(&self) {
        self.request(&[
            "PUT",
            &format!("named-hosts/{HOST}"),
            &json!({ "initiators": [INITIATOR] }).to_string(),
        ]);
    }

    /// As the host does once it has removed the disks that it has lost. Returns the number of those that it still has.
    pub fn release_luns(&self) -> usize {
        let all = self.luns();
        let retired =
            Vec::from_iter(all["retired"].as_array().into_iter().flatten().map(|entry| &entry["lun"]));
        if !retired.is_empty() {
            let (path, body) = (format!("named-hosts/{HOST}/luns/release"), json!({ "luns": retired }));
            let mut command = self.command(env!("CARGO_BIN_EXE_gemel"));
            command.args(["api", "POST", &path, &body.to_string()]);
            output(command);
        }
        all["luns"].as_array().map_or(0, Vec::len)
    }

    /// The mapped volume with this name or WWID.
    pub fn disk(&self, volume: &str) -> Disk {
        let all = self.luns();
        let found = all["luns"]
            .as_array()
            .unwrap()
            .iter()
            .find(|entry| entry["volume"] == volume || entry["wwid"] == volume);
        let found = found.unwrap_or_else(|| panic!("{volume} is not in {all}"));
        Disk {
            volume: found["volume"].as_str().unwrap().to_owned(),
            lun: found["lun"].as_u64().unwrap().try_into().unwrap(),
        }
    }

    pub fn log_in(&self) -> Session {
        let all = self.luns();
        Session::open(self.portal, LoginSettings::normal(INITIATOR, all["target"].as_str().unwrap())).unwrap()
    }

    fn luns(&self) -> Value {
        self.request(&["GET", &format!("named-hosts/{HOST}/luns")])
    }

    fn request(&self, arguments: &[&str]) -> Value {
        let mut command = self.command(env!("CARGO_BIN_EXE_gemel"));
        command.args(["--json", "api"]).args(arguments);
        serde_json::from_str(&output(command)).unwrap()
    }
}
