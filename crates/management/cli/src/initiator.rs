//! `gemel initiator` and `gemel api`, which run on hosts and use the REST API with a token.

use std::io::Read;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::commands::Output;
use super::error::{CliError, Context};
use super::show::table;
use gemel_client::{ApiError, ApiOptions, Client, Method, Protocol};
use gemel_initiator::{Connector, Disk, Host, HostError, Machine, Mode, Owner, Report, Unattached};
use gemel_rpc::size::show as size;
use gemel_service::terminal;

/// `gemel initiator`
#[derive(Debug, Args)]
pub struct InitiatorArguments {
    #[command(flatten)]
    api: ApiOptions,
    /// The name of this machine (default: its host name).
    #[arg(long, global = true, value_name = "NAME", env = "GEMEL_HOST_NAME")]
    name: Option<String>,
    #[command(subcommand)]
    verb: InitiatorVerb,
}

#[derive(Debug, Subcommand)]
enum InitiatorVerb {
    /// Connect the volumes that are mapped to this host: now, at each boot, and when a node returns. Needs no API token.
    Connect {
        /// The addresses of both nodes, as IP or IP:PORT. They are added to those of earlier calls.
        #[arg(value_name = "NODE")]
        nodes: Vec<String>,
        /// Run as the service.
        #[arg(long, hide = true, conflicts_with = "nodes")]
        watch: bool,
    },
    /// Check this host's paths, timeouts, multipath and mounts, and say what is wrong. Exits with 1 if something is.
    Check {
        /// The disk or WWID of a local volume, which has only one node; may be repeated.
        #[arg(long, value_name = "DISK")]
        local: Vec<String>,
    },
    /// Take up the new sizes of this host's disks after a resize. Needs no API token.
    Rescan,
    #[command(flatten)]
    WithToken(TokenVerb),
}

#[derive(Debug, Subcommand)]
enum TokenVerb {
    /// Register this host, and set up iSCSI and multipath, or NVMe/TCP, for gemel's disks. The first attach also does this.
    Setup {
        /// Also keep this host's LVM away from the disks of guests.
        #[arg(long)]
        guest: bool,
    },
    /// Attach a volume as /dev/gemel/VOLUME, with a path to each node.
    Attach {
        /// Volume name or WWID, or VOLUME@SNAPSHOT, which is read-only.
        volume: String,
        /// Attach it read-only.
        #[arg(long)]
        read_only: bool,
        /// Attach it although other hosts have it. Use this only with a cluster file system, or for a live migration.
        #[arg(long)]
        shared: bool,
        /// It is a guest's disk: attach it as /dev/gemel-guest/VOLUME, and hide its contents from this host's LVM and udev.
        #[arg(long)]
        guest: bool,
        /// Also give the device file this name, in the same directory.
        #[arg(long, value_name = "NAME")]
        link: Option<String>,
    },
    /// Remove a volume's disk from this host, and revoke the host's access. A disk that is in use is refused.
    Detach {
        /// Volume name or WWID, or VOLUME@SNAPSHOT.
        volume: String,
    },
    /// Take up the new size of a volume, if it is attached.
    Grow {
        /// Volume name or WWID.
        volume: String,
    },
    /// List the attached volumes and their paths.
    List,
    /// Restore missing paths, take up new sizes, and remove the disks of volumes that this host no longer has.
    Repair,
}

/// `gemel api`
#[derive(Debug, Args)]
pub struct ApiArguments {
    #[command(flatten)]
    api: ApiOptions,
    /// HTTP method.
    #[arg(value_parser = ["GET", "POST", "PUT", "PATCH", "DELETE"], ignore_case = true)]
    method: String,
    /// Path below /api/v1, with its query, such as /volumes?state=solo.
    path: String,
    /// Request body, a JSON object. With -, it is read from standard input, where other users cannot see a secret.
    body: Option<String>,
    /// Also repeat a POST whose outcome is unknown. Use this only if sending it twice does no harm.
    #[arg(long)]
    repeat: bool,
    /// Accept the answer of a node that lags or has no quorum.
    #[arg(long)]
    stale: bool,
}

/// Runs `gemel initiator`.
pub async fn run(arguments: &InitiatorArguments, output: Output) -> Result<u8, CliError> {
    let machine = &Machine::at("/");
    let connector = Connector { machine, protocol: arguments.api.protocol.unwrap_or_default() };
    match &arguments.verb {
        InitiatorVerb::Connect { watch: true, .. } => {
            connector.watch(terminal::notice).await.map_err(host_error)?
        }
        InitiatorVerb::Connect { nodes, .. } => {
            let left = connector
                .install(&[&nodes[..], &arguments.api.portals].concat())
                .await
                .map_err(host_error)?;
            for warning in left.warnings {
                terminal::notice(&format!("warning: {warning}; the service keeps trying"));
            }
            output.one(&machine.check(&[]).await, report)?;
            if !left.refusals.is_empty() {
                let reasons = left.refusals.join("; ");
                return Err(CliError::Refused(format!(
                    "cannot log in: {reasons}. Check this host's secret or key; the service keeps trying"
                )));
            }
        }
        InitiatorVerb::Check { .. } | InitiatorVerb::Rescan if !rustix::process::geteuid().is_root() => {
            return Err(CliError::usage("run this as root"));
        }
        InitiatorVerb::Check { local } => {
            let found = machine.check(local).await;
            return output.one(&found, report).map(|()| u8::from(!found.problems.is_empty()));
        }
        InitiatorVerb::Rescan => output.one(&machine.rescan().await.map_err(host_error)?, |sizes| {
            table(&["WWID", "SIZE"], sizes.iter().map(|(wwid, bytes)| vec![wwid.clone(), size(*bytes)]))
        })?,
        InitiatorVerb::WithToken(verb) => run_with_token(arguments, verb, output).await?,
    }
    Ok(0)
}

fn report(found: &Report) -> String {
    let rows = found.disks.iter().map(|(disk, portals)| vec![disk.clone(), portals.join(", ")]);
    let disks = if found.disks.is_empty() { String::new() } else { table(&["DISK", "PATHS"], rows) + "\n" };
    let problems = String::from_iter(
        found
            .problems
            .iter()
            .map(|problem| format!("problem: {}\n  -> {}\n", problem.message, problem.action)),
    );
    disks + if problems.is_empty() { "No problem was found.\n" } else { &problems }
}

async fn run_with_token(
    arguments: &InitiatorArguments,
    verb: &TokenVerb,
    output: Output,
) -> Result<(), CliError> {
    let (settings, machine) =
        (arguments.api.settings(gemel_client::TIMEOUT_SECONDS).map_err(api_error)?, Machine::at("/"));
    if matches!(verb, TokenVerb::Repair) && !machine.has_sessions() {
        return output.done_with_text("repaired", "", "no volume is attached");
    }
    let name = arguments.name.clone().unwrap_or_else(Machine::name);
    let host = Host::open(&settings, machine.clone(), &name).await.map_err(host_error)?;
    // LVM would find a volume group both in a namespace and in the device on top.
    let has_namespaces = settings.protocol == Protocol::Nvme;
    match verb {
        TokenVerb::Setup { guest } => {
            host.prepare().await.map_err(host_error)?;
            hide_from_lvm(&machine, *guest || has_namespaces).await;
            host.register().await.map_err(host_error)?;
            output.one(host.identity(), |identity| {
                format!("host       {}\ninitiator  {}\n", identity.host, identity.initiator)
            })
        }
        TokenVerb::Attach { volume, read_only, shared, guest, link } => {
            hide_from_lvm(&machine, *guest || has_namespaces).await;
            let owner = if *guest { Owner::Guest } else { Owner::Host };
            let mode = Mode { is_read_only: *read_only, is_shared: *shared };
            let mut disk = host.attach(volume.trim(), mode, owner).await.map_err(host_error)?;
            if let Some(name) = link {
                disk = host.add_link(disk, name, owner).await.map_err(host_error)?;
            }
            warn(&disk);
            output.one(&disk, |disk| format!("{}\n", disk.device.display()))
        }
        TokenVerb::Detach { volume } => {
            host.detach(volume.trim()).await.map_err(host_error)?;
            output.done("detached", volume)
        }
        TokenVerb::Grow { volume } => match host.grow(volume.trim()).await.map_err(host_error)? {
            Some(disk) => {
                warn(&disk);
                output.one(&disk, |disk| format!("{} has {}\n", disk.volume, size(disk.size_bytes)))
            }
            None => output.done_with_text(
                "not-attached",
                volume,
                &format!("{volume} is not attached to this host"),
            ),
        },
        TokenVerb::List => output.list(&host.disks().await.map_err(host_error)?, disks),
        TokenVerb::Repair => match host.repair(Unattached::Unmap).await.map_err(host_error)?[..] {
            [] => output.done("repaired", &host.identity().host),
            ref problems => Err(CliError::Local(problems.join("\n"))),
        },
    }
}

/// Runs `gemel api`. With `--json`, a refusal is printed too, so that a script can read its code.
pub async fn call(arguments: &ApiArguments, output: Output) -> Result<(), CliError> {
    let client = Client::new(&arguments.api.settings(gemel_client::TIMEOUT_SECONDS).map_err(api_error)?)
        .map_err(api_error)?;
    let method = Method::from_bytes(arguments.method.to_ascii_uppercase().as_bytes()).unwrap_or_default();
    let mut request = client.request(method, arguments.path.trim_start_matches("/api/v1"));
    if let Some(body) = &arguments.body {
        let invalid = |error| CliError::Usage(format!("the body is not JSON: {error}"));
        let parsed = match body.as_str() {
            "-" => serde_json::from_str(&read_input().or_cannot("read from standard input")?),
            text => serde_json::from_str(text),
        };
        request = request.body(parsed.map_err(invalid)?);
    }
    request = if arguments.repeat { request.repeatable() } else { request };
    request = if arguments.stale { request.may_be_stale() } else { request };
    match request.send::<Value>().await {
        Ok(answer) => output.one(&answer, |answer| format!("{answer:#}\n")),
        Err(error) => {
            if let ApiError::Refused { status, code, text } = &error {
                output.one(&json!({ "status": status, "code": code, "error": text }), |_| String::new())?;
            }
            Err(api_error(error))
        }
    }
}

fn read_input() -> std::io::Result<String> {
    let mut bytes = Vec::new();
    std::io::stdin().lock().take(1 << 20).read_to_end(&mut bytes)?;
    gemel_service::text::decode(&bytes)
}

/// udev's rule already keeps the volume groups from being activated, so a failure is only a warning.
async fn hide_from_lvm(machine: &Machine, is_wanted: bool) {
    if is_wanted && let Err(error) = machine.hide_guests_from_lvm().await {
        terminal::notice(&format!("warning: LVM can see the disks of guests: {error}"));
    }
}

fn warn(disk: &Disk) {
    if !disk.warning.is_empty() {
        terminal::notice(&format!("warning: volume {} depends on one node: {}", disk.volume, disk.warning));
    }
}

fn disks(disks: &[Disk]) -> String {
    let row = |disk: &Disk| {
        let mode = if disk.read_only { "read-only" } else { "read-write" };
        [&disk.volume, &disk.wwid, &size(disk.size_bytes), mode, &disk.nodes.join(", "), &disk.warning]
            .map(str::to_owned)
            .to_vec()
    };
    table(&["VOLUME", "WWID", "SIZE", "MODE", "PATHS TO", "WARNING"], disks.iter().map(row))
}

fn api_error(error: ApiError) -> CliError {
    let text = error.to_string();
    match error {
        ApiError::Settings(_) => CliError::Usage(text),
        ApiError::Refused { .. } => CliError::Refused(text),
        ApiError::Unavailable(_) => CliError::Unreachable(text),
    }
}

fn host_error(error: HostError) -> CliError {
    match error {
        HostError::Api(error) => api_error(error),
        HostError::NotMapped { .. } | HostError::NotShared { .. } => CliError::Refused(error.to_string()),
        HostError::InUse(_) | HostError::Local(_) => CliError::Local(error.to_string()),
    }
}
