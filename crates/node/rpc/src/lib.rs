//! The messages that nodes, command line and console exchange over gRPC.
//!
//! [`management`] is generated from `proto/management.proto`. The command line's `--json` output is a serialisation of
//! the same messages, so their field names are a stable interface: fields are only ever added.

pub mod claims;
pub mod error;
pub mod images;
pub mod intent;
pub mod json;
mod load;
pub mod pool;
pub mod schema;
pub mod size;
pub mod text;
pub mod time;
pub mod together;
mod unary;
mod volume_search;
pub mod warnings;

use tonic::transport::Channel;

use self::management::management_client::ManagementClient;

gemel_message::catalog!("rpc");

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// The management service, version 1.
#[allow(clippy::all, clippy::unwrap_used)] // generated
pub mod management {
    tonic::include_proto!("gemel.management.v1");

    impl Event {
        /// The event as one line, without its time if that is unknown.
        pub fn line(&self) -> String {
            format!("{} {}", self.time, self.message).trim_start().to_owned()
        }

        /// The evidence on one line, without most of a long list of volumes.
        pub fn short_evidence(&self) -> String {
            match self.evidence.split_at_checked(12) {
                Some((first, more)) if more.len() > 1 => {
                    format!("{} and {} more", first.join(", "), more.len())
                }
                _ => self.evidence.join(", "),
            }
        }
    }

    impl Disk {
        /// Whether `name` is the disk's identity, path or slot.
        pub fn is_called(&self, name: &str) -> bool {
            self.id == name || self.path == name || self.slot.is_some_and(|place| place.to_string() == name)
        }
    }

    impl std::fmt::Display for SnapshotSchedule {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            let length = crate::time::show_full_duration;
            write!(f, "one every {}, {} kept", length(self.every_seconds), self.keep)?;
            match self.protect_seconds {
                0 => Ok(()),
                seconds => write!(f, ", each protected for {}", length(seconds)),
            }
        }
    }

    impl PolicySchedule {
        /// The protection that a request asks for, in seconds; `None` if it is omitted.
        pub fn protection(&self) -> Option<u64> {
            (self.protect_seconds > 0 || self.unprotect).then_some(self.protect_seconds)
        }
    }

    impl ListDisksResponse {
        /// The node that has this disk, ignoring spares; `None` if no node has it.
        ///
        /// # Errors
        /// A message if more than one node has such a disk.
        pub fn node_with(&self, disk: &str) -> Result<Option<&str>, gemel_message::Message> {
            let is_it = |known: &&Disk| known.state() != DiskState::Spare && known.is_called(disk);
            let mut nodes = self.disks.iter().filter(is_it).map(|known| known.node.as_str());
            let first = nodes.next();
            if nodes.any(|node| Some(node) != first) {
                return Err(gemel_message::message!("disk-on-both-nodes", disk));
            }
            Ok(first)
        }
    }

    impl std::fmt::Debug for ChapCredential {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "ChapCredential({}, secret withheld)", self.user)
        }
    }

    impl std::fmt::Debug for MailAlert {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "MailAlert {{ server: {:?}, to: {:?}, .. }}", self.server, self.to)
        }
    }

    impl std::fmt::Debug for WebhookAlert {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            let shown = gemel_cluster::state::alert::without_credentials(&self.url);
            write!(f, "WebhookAlert {{ url: {shown:?}, .. }}")
        }
    }

    impl std::fmt::Debug for Backup {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Backup(withheld)")
        }
    }

    impl std::fmt::Debug for ApiToken {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "ApiToken({}, {}, withheld)", self.user, self.name)
        }
    }

    impl std::fmt::Debug for RemoteToken {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("RemoteToken(withheld)")
        }
    }

    impl std::fmt::Debug for AddRemoteRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "AddRemoteRequest({}, withheld)", self.name)
        }
    }

    impl std::fmt::Debug for MigrateVolumeRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "MigrateVolumeRequest({}, withheld)", self.name)
        }
    }

    impl std::fmt::Debug for CheckSourceRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("CheckSourceRequest(withheld)")
        }
    }

    impl std::fmt::Debug for AddUserRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "AddUserRequest({}, {}, withheld)", self.name, self.role)
        }
    }

    impl std::fmt::Debug for SetPasswordRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "SetPasswordRequest({}, withheld)", self.name)
        }
    }

    impl std::fmt::Debug for UserAccess {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "UserAccess({}, withheld)", self.name)
        }
    }

    impl std::fmt::Debug for JoinToken {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "JoinToken({}, withheld)", self.name)
        }
    }
}

/// A management client that accepts responses as large as a list of all snapshots.
pub fn client(channel: Channel) -> ManagementClient<Channel> {
    ManagementClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// The room suffix for a member's name, such as ` (attic)`; empty if the room has no name.
pub fn in_room(room: &str) -> String {
    if room.is_empty() { String::new() } else { format!(" ({room})") }
}

/// Enough for about 60 volumes with the maximum number of snapshots and long names.
const MAX_ANSWER_BYTES: usize = 64 << 20;

/// The local socket of the management service.
pub const MANAGEMENT_SOCKET: &str = "/run/gemel/gemeld.sock";
/// Default port of the management service.
pub const MANAGEMENT_PORT: u16 = 3261;

#[cfg(test)]
mod tests {
    use super::management::{Disk, DiskState, ListDisksResponse};

    #[test]
    fn a_disk_that_each_node_has_is_not_guessed() {
        let disk = |node: &str, place: Option<u32>, path: &str, state: DiskState| Disk {
            id: format!("{node}-{path}"),
            node: node.to_owned(),
            slot: place,
            path: path.to_owned(),
            state: state.into(),
            ..Disk::default()
        };
        let disks = vec![
            disk("a", Some(0), "/dev/sdb", DiskState::Ok),
            // Listed with its last path.
            disk("a", Some(1), "/dev/sdc", DiskState::Missing),
            disk("a", None, "/dev/sde", DiskState::Spare),
            disk("b", Some(0), "/dev/sdb", DiskState::Ok),
            disk("b", Some(2), "/dev/sde", DiskState::Failed),
        ];
        let listed = ListDisksResponse { disks };
        for (name, node) in
            [("1", "a"), ("/dev/sdc", "a"), ("2", "b"), ("/dev/sde", "b"), ("b-/dev/sdb", "b")]
        {
            assert_eq!(listed.node_with(name), Ok(Some(node)), "{name}");
        }
        assert_eq!(listed.node_with("7"), Ok(None));
        for name in ["0", "/dev/sdb"] {
            assert!(listed.node_with(name).unwrap_err().contains("--node"), "{name}");
        }
    }
}
