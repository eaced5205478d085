//! `gemel cluster join`: makes this machine a member, using a join token.

use serde::Serialize;

use super::args::JoinArguments;
use super::configuration::{MembersConfiguration, NodeConfiguration, witness_text};
use super::disks;
use super::init::commands;
use super::paths::MemberPaths;
use super::protection::{self, PoolSettings};
use crate::error::CliError;
use gemel_cluster::quorum::SeatKind;
use gemel_message::ToMessage;
use gemel_peer::authority::{AuthorityError, MemberKeyPair, write_public, write_secret};
use gemel_peer::joining::client::{self, JoinError};
use gemel_peer::joining::token::JoinToken;
use gemel_peer::tls::{CA_KEY_NAME, CA_NAME, CERTIFICATE_NAME, KEY_NAME};

/// The result of joining, and the next steps.
#[derive(Serialize)]
pub struct JoinResult {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this member.
    pub name: String,
    /// `node` or `witness`.
    pub kind: String,
    /// The path of its configuration file.
    pub configuration: String,
    /// The commands to run next on this machine, in order.
    pub next: Vec<String>,
    /// What the node has taken over from the other node, or could not.
    pub notes: Vec<String>,
}

/// Joins the cluster.
///
/// # Errors
/// [`CliError`]. No configuration file has been written, and the command can be repeated with the same token.
pub async fn run(arguments: &JoinArguments) -> Result<JoinResult, CliError> {
    let token = token(&arguments.token)?;
    let (name, kind) = (token.name.clone(), token.kind);
    let is_witness = kind == SeatKind::Witness;
    if arguments.witness && !is_witness {
        return Err(CliError::Usage(format!(
            "the token is for node {name}, not for the witness: use the witness's token, or omit --witness"
        )));
    }
    let local = &arguments.local;
    if is_witness {
        let is_for_nodes = !local.disk.is_empty() || !local.portal.is_empty() || local.console.is_some();
        if is_for_nodes {
            let reason = format!("the token is for witness {name}, which has no disks, portals or console");
            return Err(CliError::Usage(reason));
        }
    } else {
        disks::check_pool(local)?;
    }
    let places = MemberPaths::new(kind, local)?;
    let setting_up = places.begin(true)?;
    // The key is saved before it is sent, so that a retry after a lost response uses the same key.
    let key = MemberKeyPair::load_or_create(&places.tls_dir.join(KEY_NAME)).map_err(failed)?;
    let joined = client::join(&token, &key.public_key()).await?;
    let pool = match kind {
        SeatKind::Node => {
            protection::adopt(joined.protection, local, places.configuration.with_file_name("pool.key"))?
        }
        SeatKind::Witness => PoolSettings::default(),
    };
    write_public(&places.tls_dir.join(CA_NAME), &joined.authority_certificate).map_err(failed)?;
    write_public(&places.tls_dir.join(CERTIFICATE_NAME), &joined.certificate).map_err(failed)?;
    if let Some(authority_key) = &joined.authority_key {
        write_secret(&places.tls_dir.join(CA_KEY_NAME), authority_key).map_err(failed)?;
    }
    let members = MembersConfiguration { uuid: joined.uuid, own: &joined.own, peers: &joined.peers };
    let configuration = match kind {
        SeatKind::Witness => witness_text(&places, &members),
        SeatKind::Node => NodeConfiguration {
            places: &places,
            name: &name,
            cluster: &joined.cluster,
            disks: &disks::absolute(&local.disk)?,
            fast_disks: &disks::absolute(&local.fast_disk)?,
            parity: pool.parity,
            key_file: pool.key_file.as_deref(),
            portals: &local.portal,
            console: local.console,
            members: Some(members),
        }
        .text(),
    };
    setting_up.finish(&configuration)?;
    let next = match kind {
        SeatKind::Node if !disks::contain_pool(&local.disk) => {
            vec![places.format_command(), places.start_command()]
        }
        _ => vec![places.start_command()],
    };
    Ok(JoinResult {
        cluster: joined.cluster.to_string(),
        name: name.to_string(),
        kind: kind.to_string(),
        configuration: places.configuration.display().to_string(),
        next,
        notes: pool.notes,
    })
}

/// Parses the token from the argument, or from the first line of standard input.
pub(super) fn token(argument: &str) -> Result<JoinToken, CliError> {
    let text = match argument {
        "-" => gemel_service::small_file::read_line(std::io::stdin().lock()).map_err(|error| {
            CliError::Local(format!("cannot read the token from standard input: {error}"))
        })?,
        // It may be the contents of a file, as in "$(cat FILE)".
        _ => gemel_service::text::decode_lossy(argument.as_bytes()).into_owned(),
    };
    text.parse().map_err(|error: gemel_peer::joining::token::TokenError| CliError::Usage(error.to_string()))
}

impl JoinResult {
    /// The human-readable output.
    pub fn text(&self) -> String {
        let Self { cluster, name, kind, configuration, next, notes } = self;
        let notes = String::from_iter(notes.iter().map(|note| format!("{note}\n\n")));
        format!(
            "this machine is {kind} {name} of cluster {cluster}, configured in {configuration}\n\n\
             {notes}Next, on this machine:\n{}",
            commands(next)
        )
    }
}

pub(super) fn failed(error: AuthorityError) -> CliError {
    CliError::Local(gemel_message::with_os_error(&error.to_message()))
}

impl From<JoinError> for CliError {
    fn from(error: JoinError) -> Self {
        let text = error.to_string();
        match error {
            JoinError::Unreachable(_) => Self::Unreachable(text),
            JoinError::OtherCluster(_) | JoinError::Refused(_) | JoinError::BadAnswer(_) => {
                Self::Refused(text)
            }
        }
    }
}
