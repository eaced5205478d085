//! A pair with a scoped token, and the CSI driver as a process.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use gemel_csi::proto::controller_client::ControllerClient;
use gemel_csi::proto::{self, Mode};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use sha2::{Digest, Sha256};
use tonic::transport::{Channel, Endpoint};

use super::pair::Pair;
use super::programs;
use super::service::{errors, finish, wait_until};

/// A pair, and what a platform is given to reach it.
pub struct Platform {
    pub pair: Pair,
    /// Both consoles.
    pub api: String,
    pub fingerprint: String,
    pub token: String,
}

impl Platform {
    /// The token has the scope `platform=test`, and these further options.
    pub fn start(token_options: &[&str]) -> Self {
        let pair = Pair::start_with(&["--disk-size", "1G"]);
        pair.list("a", &["user", "add", "plugins", "--role", "administrator", "--link"]);
        let token = Self::token(&pair, "test", &[&["--scope", "platform=test"], token_options].concat());
        std::fs::write(pair.dir.join("token"), &token).unwrap();
        let fingerprint = fingerprint_of(&pair.dir.join("a/state/console-ca.crt"));
        let [a, b]: [SocketAddr; 2] = ["a", "b"].map(|node| pair.console(node).address);
        let mut web = pair.console("b").script(&token);
        wait_until("both nodes know the token", || web.get("/api/v1/caller").status == 200);
        Self { pair, api: format!("{a},{b}"), fingerprint, token }
    }

    pub fn token(pair: &Pair, name: &str, options: &[&str]) -> String {
        let created = pair.list("a", &[&["user", "token", "create", "plugins", name], options].concat());
        created[0]["token"].as_str().unwrap().to_owned()
    }

    /// A program that has the settings in its environment.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.envs([("GEMEL_API", &self.api), ("GEMEL_FINGERPRINT", &self.fingerprint)]);
        command.env("GEMEL_TOKEN_FILE", self.pair.dir.join("token"));
        command
    }

    /// Starts the driver with the controller service, or with the node service of a machine that has no disks.
    pub fn driver(&self, node: Option<&str>) -> (Process, Channel) {
        start_driver(self.command(driver_program()), &self.pair.dir, node)
    }

    /// The names of the scope's volumes.
    pub fn volumes(&self, node: &str) -> Vec<String> {
        let listed = self.pair.list(node, &["volume", "list", "--label", "platform=test"]);
        listed.iter().map(|volume| volume["name"].as_str().unwrap().to_owned()).collect()
    }

    pub fn wait_until_in_sync(&self) {
        for node in ["a", "b"] {
            wait_until("all are in sync", || {
                self.pair.list(node, &["volume", "list"]).iter().all(|volume| volume["state"] == "in-sync")
            });
        }
    }

    /// Starts a Linux host that has the programs, the Proxmox plugin, the settings, and the files of this kind
    /// (`scripts/platform-tools.sh`). Returns it with the port that leads to its port 3260.
    #[cfg(target_arch = "x86_64")]
    pub fn host(&self, kind: &str, add: impl FnOnce(&Path)) -> (super::linux_host::LinuxHost, u16) {
        let (files, port) = (self.pair.dir.join("files"), super::ports::free_port());
        assert!(tools().join(kind).exists(), "run scripts/platform-tools.sh");
        let copy = |from: PathBuf, to: &str| {
            std::fs::create_dir_all(files.join(to)).unwrap();
            let mut command = Command::new("cp");
            command.arg("-R").arg(from.join(".")).arg(files.join(to));
            output(command)
        };
        copy(tools().join(kind), "");
        copy(sources().join("deploy/proxmox"), "usr/share/perl5");
        copy(sources().join("tests/support/proxmox"), "usr/share/perl5");
        std::fs::create_dir_all(files.join("etc/gemel")).unwrap();
        std::fs::write(files.join("etc/gemel/api.token"), &self.token).unwrap();
        // An emulated processor needs longer for udev and multipath.
        let settings =
            format!("api = [{:?}]\nfingerprint = {:?}\ntimeout = 200\n", self.api, self.fingerprint);
        std::fs::write(files.join("etc/gemel/api.toml"), settings).unwrap();
        add(&files);
        let driver = driver_program();
        let programs = [programs::gemel(), driver.to_str().unwrap()];
        let mut host = super::linux_host::LinuxHost::serving_with(port, &programs, &files);
        host.read_until("ready");
        host.run("hostname host1; echo InitiatorName=iqn.1993-08.org.debian:01:host1 >/etc/iscsi/initiatorname.iscsi");
        host.run("ln -s /proc/mounts /etc/mtab; iscsid; multipathd; until multipathd show daemon | grep -q idle; do sleep 1; done");
        (host, port)
    }
}

/// [`Platform::driver`] for any array. `command` is [`driver_program`] with the array's settings.
pub fn start_driver(mut command: Command, dir: &Path, node: Option<&str>) -> (Process, Channel) {
    let name = node.unwrap_or("controller");
    let socket = dir.join(format!("{name}.sock"));
    let _ = std::fs::remove_file(&socket);
    command.arg("--endpoint").arg(&socket).arg("--host-root").arg(dir.join(name));
    command.args(node.map_or(vec!["--controller"], |node| vec!["--node", node]));
    let process = Process::start(command);
    wait_until("the driver listens", || std::os::unix::net::UnixStream::connect(&socket).is_ok());
    (process, Endpoint::try_from(format!("unix://{}", socket.display())).unwrap().connect_lazy())
}

/// As `openssl x509 -fingerprint -sha256` prints it.
pub fn fingerprint_of(certificate: &Path) -> String {
    let digest = Sha256::digest(CertificateDer::from_pem_file(certificate).unwrap());
    Vec::from_iter(digest.iter().map(|byte| format!("{byte:02X}"))).join(":")
}

/// Makes a Linux host use NVMe/TCP. For [`Platform::host`].
pub fn with_nvme(files: &Path) {
    let file = files.join("etc/gemel/api.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + "protocol = \"nvme\"\n").unwrap();
}

/// Killed when the test ends.
pub struct Process(Child);

impl Process {
    pub fn start(mut command: Command) -> Self {
        Self(command.stdin(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Succeeds if a Linux host has no session, disk or file of a volume.
pub const IS_CLEAN: &str = "left=$(find /sys/class/iscsi_session/ /sys/class/nvme/ /sys/block/ /dev/gemel* /run/gemel-initiator/guests -mindepth 1 -maxdepth 1 2>/dev/null |
     grep -v 'nbd\\|loop' || true; grep '^/' /etc/multipath/wwids || true); echo $left; [ -z \"$left\" ]";

pub fn sources() -> &'static Path {
    gemel_test_support::sources::root()
}

pub fn tools() -> PathBuf {
    sources().join("target/tools/platforms")
}

/// Runs a command that must succeed.
pub fn output(command: Command) -> String {
    let shown = format!("{command:?}");
    let output = finish(command);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{shown}\n{text}\n{}", errors(&output));
    text
}

/// A file system of this type, or a raw block volume.
pub fn capability(mode: Mode, file_system: Option<&str>) -> proto::VolumeCapability {
    proto::VolumeCapability {
        block: file_system.is_none().then_some(proto::Empty {}),
        mount: file_system
            .map(|name| proto::MountVolume { fs_type: name.to_owned(), mount_flags: Vec::new() }),
        access_mode: Some(proto::AccessMode { mode: mode.into() }),
    }
}

pub fn range(mebibytes: i64) -> Option<proto::CapacityRange> {
    Some(proto::CapacityRange { required_bytes: mebibytes << 20, limit_bytes: 0 })
}

pub fn new_volume(name: &str, mebibytes: i64, source: Option<&str>) -> proto::CreateVolumeRequest {
    let source = source.map(|id| proto::ContentSource {
        snapshot: id.contains('@').then(|| proto::SnapshotRequest { snapshot_id: id.to_owned() }),
        volume: (!id.contains('@')).then(|| volume(id)),
    });
    proto::CreateVolumeRequest {
        name: name.to_owned(),
        capacity_range: range(mebibytes),
        volume_capabilities: vec![capability(Mode::SingleNodeWriter, None)],
        volume_content_source: source,
        ..Default::default()
    }
}

/// Returns the volume's ID.
pub async fn create(
    controller: &mut ControllerClient<Channel>,
    request: proto::CreateVolumeRequest,
) -> String {
    controller.create_volume(request).await.unwrap().into_inner().volume.unwrap().volume_id
}

pub fn volume(id: &str) -> proto::VolumeRequest {
    proto::VolumeRequest { volume_id: id.to_owned() }
}

pub fn publish(id: &str, node: &str, mode: Mode) -> proto::ControllerPublishRequest {
    let (volume_id, node_id) = (id.to_owned(), node.to_owned());
    proto::ControllerPublishRequest {
        volume_id,
        node_id,
        volume_capability: Some(capability(mode, None)),
        readonly: false,
    }
}

pub fn unpublish(id: &str, node: &str) -> proto::ControllerUnpublishRequest {
    proto::ControllerUnpublishRequest { volume_id: id.to_owned(), node_id: node.to_owned() }
}

pub fn new_snapshot(id: &str, name: &str) -> proto::CreateSnapshotRequest {
    proto::CreateSnapshotRequest {
        source_volume_id: id.to_owned(),
        name: name.to_owned(),
        ..Default::default()
    }
}

/// It belongs to another package, which cargo builds for the test `csi_program`.
pub fn driver_program() -> PathBuf {
    let program = Path::new(programs::gemel()).with_file_name("gemel-csi");
    assert!(program.exists(), "build gemel-csi too, as `make system` does");
    program
}
