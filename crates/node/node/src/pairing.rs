//! Makes a single node the first node of a pair.
//!
//! The service cannot write its configuration, so the keys and the `[pair]` section go into the state directory. Writing that
//! section decides the change. The next start moves the control state into a Raft log, and can be interrupted at any point.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::config::Config;
use crate::member_addresses::{MemberAddress, MemberArgument, console_names, member};
use crate::state_directory::StateDirectory;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::{ClusterUuid, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_peer::authority::{Authority, write_public};
use gemel_peer::console_names::create_authority;
use gemel_peer::quorum::{self, NODE_DIRECTORY, QuorumError};
use gemel_peer::settings::{PeerAddress, PeerSettings};
use gemel_rpc::management::FormPairRequest;
use gemel_service::listen::listen;

const UNDONE: &str = "pair.undone";

/// A pair that this node can start as.
pub struct NewPair {
    own: PeerAddress,
    section: String,
    pub settings: PeerSettings,
}

impl NewPair {
    /// Checks a request, and that its ports are free. Changes nothing.
    pub fn plan(config: &Config, uuid: ClusterUuid, request: &FormPairRequest) -> Result<Self, Message> {
        let plain = |addresses: Vec<MemberAddress>| Vec::from_iter(addresses.iter().map(|address| address.0));
        let parse = |text: &str, is_witness| {
            let MemberArgument { name, addresses } = text.parse().map_err(Message::plain)?;
            Ok::<_, Message>(member(&name, &plain(addresses), is_witness))
        };
        let own = parse(&format!("{}={}", config.node, request.addresses.join(",")), false)?;
        let peers = vec![parse(&request.peer, false)?, parse(&request.witness, true)?];
        let used = Vec::from_iter(
            peers.iter().chain([&own]).flat_map(|member| member.addresses.iter().chain(&member.mirror)),
        );
        if own.addresses.len() > 2 || std::collections::BTreeSet::from_iter(&used).len() < used.len() {
            return Err(message!("pairing-addresses-invalid"));
        }
        let (addresses, mirror, uuid) = (own.addresses.clone(), own.mirror.clone(), uuid.to_string());
        let (keys, peers) = (
            config.state_dir.join("tls").display().to_string(),
            toml::Value::try_from(peers).map_err(Message::plain)?,
        );
        let section = toml::toml! {
            [pair]
            listen = addresses
            mirror_listen = mirror
            cluster_uuid = uuid
            tls_dir = keys
            peers = peers
        };
        let settings: PeerSettings = section["pair"].clone().try_into().map_err(Message::plain)?;
        settings
            .conflict(&config.node, SeatKind::Node)
            .map_or(Ok(()), |reason| Err(Message::plain(reason)))?;
        for address in settings.listen.iter().chain(&settings.mirror_listen) {
            listen(*address, "cluster port", "--address").map_err(Message::plain)?;
        }
        Ok(Self { own, section: section.to_string(), settings })
    }

    /// Creates the keys, and decides the change. It takes effect at the next start.
    pub fn save(&self, config: &Config) -> Result<(), Message> {
        let PeerSettings { cluster_uuid, tls_dir, peers, .. } = &self.settings;
        let saved = create_authority(
            *cluster_uuid,
            console_names(&self.own, peers, config.console.listen.first().copied()),
        )
        .and_then(|authority| {
            authority.issue(&config.node, tls_dir)?;
            authority.save(tls_dir)?;
            write_public(&section_path(&config.state_dir), &self.section)
        });
        saved.map_err(|error| error.to_message())
    }
}

/// The file with the `[pair]` section of a node that was single. A section in the configuration takes precedence.
pub fn section_path(state_dir: &Path) -> PathBuf {
    state_dir.join("pair.toml")
}

/// Its text, if there is one. A user who may not enter the state directory sees none, and cannot run the node either.
pub(crate) fn saved_section(state_dir: &Path) -> std::io::Result<Option<String>> {
    let path = section_path(state_dir);
    match path.symlink_metadata() {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
            ) =>
        {
            Ok(None)
        }
        _ => gemel_service::small_file::read_text(path).map(Some),
    }
}

/// Moves a single node's control state into a new Raft log, if the node was made a pair. Its secrets are sealed first, because the
/// witness gets that log.
pub fn finish(config: &Config, records: &StateDirectory) -> Result<(), Box<dyn std::error::Error>> {
    let (Some(settings), Some(saved)) = (&config.pair, records.control()?) else { return Ok(()) };
    let state = ControlState::decode(&saved)?;
    if !section_path(&config.state_dir).exists()
        || state.cluster().map(|cluster| cluster.uuid) != Some(settings.cluster_uuid)
    {
        return Ok(());
    }
    let (key, mut sealing) =
        (Authority::load(&settings.tls_dir, settings.cluster_uuid)?.sealing_key()?, Ok(()));
    let state = state
        .with_secrets(|secret| sealing = sealing.and(gemel_peer::sealing::seal(&key, secret)))
        .beginning_with([])?;
    sealing.map_err(Message::plain)?;
    match quorum::found(&config.state_dir.join(NODE_DIRECTORY), &config.node, settings.cluster_uuid, &state) {
        Ok(()) | Err(QuorumError::Founded(_)) => Ok(records.remove_control()?),
        Err(error) => Err(error.into()),
    }
}

/// The state with which this node would be single again. Its secrets are open, because the pair's key goes.
pub fn single_state(config: &Config, state: &ControlState) -> Result<ControlState, Message> {
    let settings = config.pair.as_ref().ok_or_else(|| message!("pairing-not-undoable"))?;
    let authority = Authority::load(&settings.tls_dir, settings.cluster_uuid).map_err(Message::plain)?;
    let (key, mut is_open) = (authority.sealing_key().map_err(Message::plain)?, true);
    let single = state.as_single_node(&config.node).map_err(|rejection| rejection.to_message())?;
    let single = single
        .with_secrets(|(place, secret)| is_open &= !secret.is_sealed() || key.open(&place, secret).is_ok());
    is_open.then_some(single).ok_or_else(|| message!("pairing-not-undoable"))
}

/// Makes a node single again, once its member of the quorum has stopped with this state. Renaming the section decides that.
pub fn undo(
    config: &Config,
    records: &StateDirectory,
    state: &ControlState,
) -> Result<(), Box<dyn std::error::Error>> {
    records.save_control(&single_state(config, state).map_err(|reason| reason.to_string())?.encode())?;
    std::fs::rename(section_path(&config.state_dir), config.state_dir.join(UNDONE))?;
    Ok(std::fs::File::open(&config.state_dir)?.sync_all()?)
}

/// Whether the node is single again, and its pool may not say so yet.
pub fn is_being_undone(config: &Config) -> bool {
    config.pair.is_none() && config.state_dir.join(UNDONE).exists()
}

/// Deletes the pair's log and keys, once the pool has been opened by the single node.
pub fn finish_undoing(config: &Config) -> std::io::Result<()> {
    if !is_being_undone(config) {
        return Ok(());
    }
    for folder in [NODE_DIRECTORY, "tls"]
        .map(|name| config.state_dir.join(name))
        .iter()
        .filter(|folder| folder.exists())
    {
        std::fs::remove_dir_all(folder)?;
    }
    std::fs::remove_file(config.state_dir.join(UNDONE))
}

/// Refuses to start a node of a pair as a single node, which would serve without a majority.
pub fn check_single(config: &Config, records: &StateDirectory) -> Result<(), Box<dyn std::error::Error>> {
    if config.state_dir.join(NODE_DIRECTORY).exists()
        && config.state_dir.join("tls").exists()
        && records.control()?.is_none()
    {
        return Err(message!("pairing-section-missing", path = section_path(&config.state_dir).display())
            .to_string()
            .into());
    }
    Ok(())
}
