//! `gemel cluster backup` and `restore`: the cluster configuration, without volume data.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::args::{LocalArguments, RestoreArguments};
use super::disks;
use super::init::{self, Created, InitialCluster};
use super::paths::{MemberPaths, failed};
use super::protection;
use crate::error::CliError;
use gemel_cluster::quorum::SeatKind;
use gemel_peer::backup::Backup;
use gemel_peer::settings::PeerAddress;
use gemel_service::small_file;

/// A backup arrives in one response of the management service, which cannot be larger.
const MAX_MEBIBYTES: u64 = 64;

/// Writes a backup to a new file that only its owner can read.
///
/// # Errors
/// [`CliError::Local`], also if the file exists.
pub fn keep(path: &Path, backup: &str) -> Result<(), CliError> {
    let write = || -> std::io::Result<()> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(backup.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| failed("write", path, &error))
}

/// Refuses a file that [`keep`] would not replace, before there is anything to write.
///
/// # Errors
/// [`CliError::Local`] if the file exists.
pub(crate) fn check_new(path: &Path) -> Result<(), CliError> {
    if path != Path::new("-") && path.symlink_metadata().is_ok() {
        return Err(failed("write", path, &rustix::io::Errno::EXIST.into()));
    }
    Ok(())
}

/// Recreates a cluster from a backup, on the first node.
///
/// # Errors
/// [`CliError`]. No configuration file has been written, and the command can be repeated.
pub fn restore(arguments: &RestoreArguments) -> Result<Created, CliError> {
    let RestoreArguments { file, name, local } = arguments;
    let text =
        small_file::read_text_at_most(file, MAX_MEBIBYTES).map_err(|error| failed("read", file, &error))?;
    let unusable = |error: &dyn std::error::Error| CliError::Usage(format!("{}: {error}", file.display()));
    let backup = Backup::decode(&text).map_err(|error| unusable(&error))?;
    disks::check(&local.disk)?;
    let (own, peers): (Vec<_>, Vec<_>) =
        backup.members.iter().cloned().partition(|member| member.name == *name && !member.witness);
    let Some(own) = own.into_iter().next() else {
        let nodes = backup.members.iter().filter(|member| !member.witness);
        let nodes: Vec<_> = nodes.map(|member| member.name.to_string()).collect();
        let reason = format!("the backup has no node {name}: --name must be one of {}", nodes.join(", "));
        return Err(CliError::Usage(reason));
    };
    check_addresses(&own, &peers)
        .map_err(|reason| CliError::Usage(format!("{}: {reason}", file.display())))?;
    let places = MemberPaths::new(SeatKind::Node, local)?;
    let state = backup.state().map_err(|error| unusable(&error))?;
    let has_shared_targets = state.shared_targets().next().is_some();
    let authority = backup.authority().map_err(|error| unusable(&error))?;
    let found = InitialCluster { cluster: &backup.cluster, uuid: backup.uuid, authority, state, own, peers };
    let pool = protection::adopt(backup.protection, local, places.configuration.with_file_name("pool.key"))?;
    let mut made = init::found(
        &places,
        &LocalArguments { key_file: pool.key_file, parity: pool.parity, ..local.clone() },
        found,
    )?;
    pool.notes.iter().for_each(|note| gemel_service::terminal::notice(note));
    if has_shared_targets {
        gemel_service::terminal::notice(
            "note: the targets of hosts and groups have new names, because LUNs may have changed since the backup. Check `gemel \
             access list`, then repeat the discovery on each host",
        );
    }
    if disks::contain_pool(&local.disk) {
        // The pool has survived, and its volumes come back with their data.
        made.next = vec![places.start_command()];
    }
    Ok(made)
}

/// A node cannot listen on a host name, and no machine can connect to a wildcard, which earlier releases have recorded.
fn check_addresses(own: &PeerAddress, peers: &[PeerAddress]) -> Result<(), String> {
    for member in std::iter::once(own).chain(peers) {
        let is_unusable = |text: &&String| match text.parse::<SocketAddr>() {
            Ok(address) => address.ip().is_unspecified(),
            Err(_) => member.name == own.name,
        };
        if let Some(address) = member.addresses.iter().chain(&member.mirror).find(is_unusable) {
            return Err(format!(
                "{} has the address {address}: replace it with that machine's IP address and port under \"members\" in this file",
                member.name
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::{ClusterUuid, Command, ControlState};
    use gemel_node::member_addresses::member;
    use gemel_peer::authority::Authority;

    #[test]
    fn a_wildcard_in_a_backup_is_refused_on_either_node() {
        let [a, b] = [("a", "0.0.0.0:3261"), ("b", "192.0.2.2:3261")]
            .map(|(name, address)| member(&name.parse().unwrap(), &[address.parse().unwrap()], false));
        assert!(check_addresses(&b, &[]).is_ok() && check_addresses(&a, &[]).is_err());
        assert!(check_addresses(&b, &[a]).unwrap_err().starts_with("a has the address 0.0.0.0:3261"));
    }

    #[test]
    fn a_restored_node_gets_a_key_file_if_its_disks_are_encrypted_or_its_pool_was() {
        check_key_file(b"gemel encrypted\0", false);
        check_key_file(&[0; 16], true);
    }

    fn check_key_file(contents: &[u8], was_encrypted: bool) {
        let (place, uuid) = (tempfile::tempdir().unwrap(), ClusterUuid([5; 16]));
        let [file, disk, dir] = ["backup", "disk", "a"].map(|name| place.path().join(name));
        let members = [("a", "192.0.2.1:3261"), ("b", "192.0.2.2:3261"), ("w", "192.0.2.3:3261")]
            .map(|(name, address)| member(&name.parse().unwrap(), &[address.parse().unwrap()], name == "w"));
        let create = Command::CreateCluster { name: "main".parse().unwrap(), uuid, created_unix_ms: 1 };
        let [a, b] = ["a", "b"].map(|name| Command::AddNode { name: name.parse().unwrap() });
        let state = ControlState::founded([create, a, b]).unwrap();
        let mut backup = Backup::new(&state, members.into(), &Authority::create(uuid).unwrap()).unwrap();
        backup.protection.is_encrypted = was_encrypted;
        keep(&file, &backup.encode().unwrap()).unwrap();
        std::fs::write(&disk, contents).unwrap();
        let local = LocalArguments { disk: vec![disk], dir: Some(dir), ..LocalArguments::default() };
        let made = restore(&RestoreArguments { file, name: "a".parse().unwrap(), local }).unwrap();
        let configuration = std::fs::read_to_string(made.configuration).unwrap();
        assert!(
            configuration.contains("key_file") && configuration.contains("a/pool.key"),
            "{configuration}"
        );
    }
}
