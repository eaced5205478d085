//! Networking and storage for the members of a cluster: the two nodes and the witness.
//!
//! This crate does the I/O for [`gemel_cluster`]: the log file ([`log_file`]), messages over mutual TLS ([`tls`],
//! [`hello`], [`link`]), and the clock and thread ([`quorum`]). [`authority`] issues member certificates,
//! [`console_authority`] issues console certificates within [`console_names`], and [`joining`] admits new members.
//! [`sealing`] hides secrets from the witness, [`settings`] is the configuration shared by nodes and witness, and
//! [`health`] judges the links by [`probe`]s. [`remote`] pairs and connects two clusters for replication.
//!
//! Left to others: the consensus rules, and the connections for mirrored writes (`gemel-mirror-stream`).

pub mod authority;
pub mod backup;
pub mod console_authority;
pub mod console_names;
pub mod dial;
pub mod health;
pub mod hello;
pub mod incoming;
pub mod joining;
pub mod key_files;
pub mod link;
pub mod log_file;
pub mod probe;
pub mod quorum;
pub mod remote;
mod rotation;
pub mod runtime;
pub mod sealing;
pub mod settings;
pub mod status;
pub mod tcp;
#[cfg(test)]
mod tests;
pub mod tls;

gemel_message::catalog!("peer");

/// The gRPC services between members.
#[allow(clippy::all, clippy::unwrap_used)] // generated
pub mod messages {
    tonic::include_proto!("gemel.peer.v1");

    impl std::fmt::Debug for JoinRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "JoinRequest({}, secret withheld)", self.name)
        }
    }

    impl std::fmt::Debug for PairRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "PairRequest({}, secret withheld)", self.cluster)
        }
    }

    impl std::fmt::Debug for JoinResponse {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "JoinResponse({}, keys withheld)", self.cluster_name)
        }
    }
}
