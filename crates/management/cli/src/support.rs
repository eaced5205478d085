//! `gemel support bundle`: collects diagnostic information into one file, without secrets.
//!
//! Responses from the nodes contain no secrets. Local information (configuration files, logs) is redacted: anything
//! that looks like a token, a password hash, a sign-in link's key or a private key is removed, and URLs are reduced to
//! their host, because some services put credentials in the URL. If an item cannot be collected, the reason is stored
//! instead, so a bundle can be created whatever state the cluster is in.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Subcommand;
use serde::Serialize;
use tokio::process::Command;

use super::client::Client;
use super::error::{CliError, Context};
use gemel_cluster::state::alert::without_credentials;
use gemel_rpc::management::{
    GetClusterRequest, GetPoolRequest, GetStatusRequest, ListAccessRequest, ListAlertsRequest,
    ListDisksRequest, ListSnapshotsRequest, ListUsersRequest, StreamEventsRequest,
};
use gemel_service::terminal;

/// `gemel support`
#[derive(Debug, Subcommand)]
pub enum SupportVerb {
    /// Create a support bundle, with secrets removed.
    ///
    /// It contains the cluster's status and events, and this machine's configuration and logs. Run it on both nodes.
    Bundle {
        /// Output file, a compressed tar archive (default: gemel-support-TIME.tar.gz).
        file: Option<PathBuf>,
    },
}

/// The result of creating a bundle.
#[derive(Debug, Serialize)]
pub struct Created {
    file: PathBuf,
    parts: Vec<String>,
    /// The items that could not be collected.
    missing: Vec<String>,
}

impl Created {
    /// The human-readable output.
    pub fn text(&self) -> String {
        let missing = match self.missing.as_slice() {
            [] => String::new(),
            missing => format!("could not collect (the bundle says why): {}\n", missing.join(", ")),
        };
        format!(
            "created {} with {} files; secrets were removed\n{missing}",
            self.file.display(),
            self.parts.len()
        )
    }
}

/// A bundle being assembled.
struct Bundle {
    folder: PathBuf,
    parts: Vec<String>,
    missing: Vec<String>,
}

/// Creates a bundle. If no node is reachable, the bundle contains the reason and the local information.
pub async fn run(connected: Result<Client, CliError>, file: Option<PathBuf>) -> Result<Created, CliError> {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(':', "");
    let name = format!("gemel-support-{time}");
    let file = file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    let place = std::env::temp_dir().join(format!("{name}-{}", std::process::id()));
    let folder = place.join(&name);

    let mut builder = fs::DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(&folder).or_cannot("create a temporary directory")?;
    let mut bundle = Bundle { folder, parts: Vec::new(), missing: Vec::new() };
    let packed = match bundle.gather(connected).await {
        Ok(()) => pack(&place, &name, &file).await,
        Err(error) => Err(error),
    };
    // If this fails, the leftover files are readable only by this user.
    let _ = fs::remove_dir_all(&place);
    packed?;
    Ok(Created { file, parts: bundle.parts, missing: bundle.missing })
}

impl Bundle {
    async fn gather(&mut self, connected: Result<Client, CliError>) -> Result<(), CliError> {
        self.add("version.txt", &format!("gemel {}\n", gemel_service::program::version()))?;
        match connected {
            Ok(mut client) => self.add_cluster(&mut client).await?,
            Err(error) => self.add_missing("cluster", &error.to_string())?,
        }
        for path in ["/etc/gemel/gemeld.toml", "/etc/gemel/witness.toml"] {
            let name = Path::new(path).file_name().unwrap_or_default().to_string_lossy();
            match gemel_service::files::read_lossy(path) {
                // A machine has one of them, or none.
                Ok(text) if text.is_empty() => {}
                Ok(text) => self.add(&name, &text)?,
                Err(error) => self.add_missing(&name, &format!("cannot read {path}: {error}"))?,
            }
        }
        for (name, words) in COMMANDS {
            match output(words).await {
                Ok(text) => self.add(name, &text)?,
                Err(reason) => self.add_missing(name, &reason)?,
            }
        }
        Ok(())
    }

    async fn add_cluster(&mut self, client: &mut Client) -> Result<(), CliError> {
        let status = client.get_status(GetStatusRequest {}).await;
        let nodes: Vec<String> =
            status.iter().flat_map(|status| &status.get_ref().nodes).map(|node| node.name.clone()).collect();
        self.add_answer("status.json", status)?;
        self.add_answer("cluster.json", client.get_cluster(GetClusterRequest {}).await)?;
        self.add_answer("disks.json", client.list_disks(ListDisksRequest {}).await)?;
        for node in nodes {
            self.add_answer(&format!("pool-{node}.json"), client.get_pool(GetPoolRequest { node }).await)?;
        }
        self.add_answer("snapshots.json", client.list_snapshots(ListSnapshotsRequest::default()).await)?;
        self.add_answer("access.json", client.list_access(ListAccessRequest::default()).await)?;
        self.add_answer("alerts.json", client.list_alerts(ListAlertsRequest {}).await)?;
        self.add_answer("users.json", client.list_users(ListUsersRequest {}).await)?;
        match events(client).await {
            Ok(events) => self.add("events.txt", &events),
            Err(status) => self.add_missing("events.txt", status.message()),
        }
    }

    fn add_answer<T: Serialize>(
        &mut self,
        name: &str,
        answer: Result<tonic::Response<T>, tonic::Status>,
    ) -> Result<(), CliError> {
        match answer {
            Ok(answer) => {
                let text =
                    serde_json::to_string_pretty(answer.get_ref()).unwrap_or_else(|error| error.to_string());
                self.add(name, &text)
            }
            Err(status) => self.add_missing(name, status.message()),
        }
    }

    fn add_missing(&mut self, name: &str, reason: &str) -> Result<(), CliError> {
        self.missing.push(name.to_owned());
        self.add(&format!("{name}.missing"), reason)
    }

    fn add(&mut self, name: &str, text: &str) -> Result<(), CliError> {
        let path = self.folder.join(name);
        fs::write(&path, without_secrets(text)).or_cannot_use("write", &path)?;
        self.parts.push(name.to_owned());
        Ok(())
    }
}

async fn events(client: &mut Client) -> Result<String, tonic::Status> {
    let request = StreamEventsRequest { limit: EVENTS, ..StreamEventsRequest::default() };
    let mut events = client.stream_events(request).await?.into_inner();
    let mut text = String::new();
    while let Some(event) = events.message().await? {
        let line = format!("{} {} {} {}", event.time, event.kind, event.message, event.evidence.join(" "));
        text += &(terminal::line(&line) + "\n");
    }
    Ok(text)
}

/// Runs a local command and returns its output.
async fn output(words: &[&str]) -> Result<String, String> {
    let [program, arguments @ ..] = words else { return Err("no command".to_owned()) };
    let running = Command::new(program).args(arguments).kill_on_drop(true).output();
    match tokio::time::timeout(MAX_COMMAND, running).await {
        Ok(Ok(output)) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(Ok(output)) => Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr))),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("timed out".to_owned()),
    }
}

async fn pack(place: &Path, name: &str, file: &Path) -> Result<(), CliError> {
    let archive = std::path::absolute(file).map_err(|error| CliError::Local(error.to_string()))?;
    let packed = Command::new("tar").arg("-czf").arg(&archive).arg("-C").arg(place).arg(name).output().await;
    match packed {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let reason = String::from_utf8_lossy(&output.stderr).into_owned();
            Err(CliError::Local(format!("cannot write {}: {}", file.display(), reason.trim())))
        }
        Err(error) => Err(CliError::Local(format!("cannot run tar: {error}"))),
    }
}

/// Redacts everything that looks like a secret.
fn without_secrets(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut is_in_key = false;
    for line in text.split_inclusive('\n') {
        if line.contains("-----BEGIN") && line.contains("PRIVATE KEY") {
            is_in_key = true;
        }
        match is_in_key {
            true => clean.push_str(if line.contains("-----BEGIN") { WITHHELD_LINE } else { "" }),
            false => clean.push_str(&line_without_secrets(line)),
        }
        if line.contains("-----END") {
            is_in_key = false;
        }
    }
    clean
}

fn line_without_secrets(line: &str) -> String {
    let is_setting = line.split_once('=').is_some_and(|(name, _)| {
        let name = name.trim().to_ascii_lowercase();
        ["password", "secret", "token"].iter().any(|word| name.ends_with(word))
    });
    if is_setting && !line.trim_start().starts_with('#') {
        return format!("{}= {WITHHELD_LINE}", line.split('=').next().unwrap_or_default());
    }
    let is_end = |letter: char| letter.is_whitespace() || "\"'`;<>()&".contains(letter);
    let mut clean = String::with_capacity(line.len());
    let mut rest = line;
    while let Some((at, length)) = next_word(rest, is_end) {
        let word = &rest[at..at + length];
        clean.push_str(&rest[..at]);
        if word.contains("://") {
            let (url, others) = rest[at..].split_at(length_of_url(&rest[at..]));
            let shown = without_credentials(url);
            clean.push_str(&shown);
            clean.push_str(if shown.len() < url.len() { "/(withheld)" } else { "" });
            rest = others;
            continue;
        }
        clean.push_str(if is_secret(word) { WITHHELD } else { word });
        rest = &rest[at + length..];
    }
    clean + rest
}

/// The length of a URL, which may contain characters that end other words.
fn length_of_url(text: &str) -> usize {
    text.find(|letter: char| letter.is_whitespace() || "\"`<>".contains(letter)).unwrap_or(text.len())
}

/// The offset and length of the first word.
fn next_word(text: &str, is_end: impl Fn(char) -> bool) -> Option<(usize, usize)> {
    let at = text.find(|letter| !is_end(letter))?;
    let length = text[at..].find(&is_end).unwrap_or(text.len() - at);
    Some((at, length))
}

fn is_secret(word: &str) -> bool {
    let is_token = word.contains("gemel-join-") || word.contains("$argon2");
    // Link keys and API tokens have 64 hexadecimal digits. So do digests, but redacting one does no harm.
    let digits = word.split(|letter: char| !letter.is_ascii_hexdigit()).map(str::len).max().unwrap_or(0);
    is_token || digits >= 64 && (word.starts_with("gemel_") || word.starts_with("key="))
}

const WITHHELD: &str = "(withheld)";
const WITHHELD_LINE: &str = "(withheld)\n";
/// The number of events to collect.
const EVENTS: u32 = 10_000;
/// The timeout for a local command.
const MAX_COMMAND: Duration = Duration::from_secs(30);
/// The local commands to run, and the file for the output of each.
const COMMANDS: &[(&str, &[&str])] = &[
    (
        "log.txt",
        &[
            "journalctl",
            "-u",
            "gemeld",
            "-u",
            "gemel-witness",
            "-n",
            "20000",
            "--no-pager",
            "-o",
            "short-iso",
        ],
    ),
    ("services.txt", &["systemctl", "status", "gemeld", "gemel-witness", "--no-pager", "--lines=0"]),
    ("packages.txt", &["dpkg", "-l", "gemel*"]),
    ("system.txt", &["uname", "-a"]),
    ("disks.txt", &["lsblk", "-o", "NAME,SIZE,TYPE,MODEL,SERIAL,ROTA,MOUNTPOINT"]),
    ("file-systems.txt", &["df", "-h"]),
    ("memory.txt", &["cat", "/proc/meminfo"]),
    ("network.txt", &["ip", "-s", "address"]),
    ("kernel-log.txt", &["dmesg", "--ctime"]),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_looks_like_a_secret_is_taken_out_and_the_rest_stays() {
        let key = "0123456789abcdef".repeat(4);
        let text = format!(
            "joined with gemel-join-1-abcdef.\nhash $argon2id$v=19$m=1,t=1,p=1$c2FsdA$aGFzaA end\n\
             /welcome?user=anne&key={key}\ntoken \"gemel_anne_x_{key}\"\n\
             -----BEGIN PRIVATE KEY-----\nMIIprecious\n-----END PRIVATE KEY-----\n\
             password = \"hunter22222\"\n# password = not one\ndata {key} is a digest\n\
             alert x: \"https://me:pass-word@hooks.example:8443/T0/in-path?a=b&sig=(in-query)\" stays\n\
             -----BEGIN CERTIFICATE-----\nMIIpublic\n-----END CERTIFICATE-----\nlast line"
        );
        let clean = without_secrets(&text);
        for secret in
            ["abcdef.", "aGFzaA", "MIIprecious", "hunter2", &format!("key={key}"), &format!("x_{key}")]
                .into_iter()
                .chain(["pass-word", "in-path", "in-query"])
        {
            assert!(!clean.contains(secret), "{secret} in {clean}");
        }
        for kept in [
            "joined with",
            " end\n",
            "user=anne",
            "\"https://hooks.example:8443/(withheld)\" stays",
            "# password = not one",
            "is a digest",
            "MIIpublic",
            "last line",
        ] {
            assert!(clean.contains(kept), "{kept} in {clean}");
        }
    }
}
