//! The edge between the members of a cluster: both nodes and the witness.
//!
//! Carries what [`gemel_cluster`] decides: its log on a file ([`log_file`]), its messages over mutual TLS
//! ([`tls`], [`hello`], [`link`]), its clock and thread ([`quorum`]). [`authority`] makes the certificates,
//! [`console_authority`] those of the consoles, [`joining`] brings them to new members, [`sealing`] keeps secrets from the witness,
//! [`settings`] is the part of the configuration that nodes and witness have in common, `probe` notices lost links. The rules are not
//! here, and neither are the connections for mirrored writes (`gemel-mirror-stream`).

pub mod authority;
pub mod backup;
pub mod console_authority;
pub mod dial;
pub mod hello;
pub mod incoming;
pub mod joining;
pub mod link;
pub mod log_file;
pub mod metered;
pub mod mirror_message;
mod probe;
pub mod quorum;
pub mod sealing;
pub mod settings;
#[cfg(test)]
mod tests;
pub mod tls;

/// The services between members.
#[allow(missing_docs)] // documented in proto/peer.proto
#[allow(clippy::all, clippy::unwrap_used)] // generated
pub mod messages {
    tonic::include_proto!("gemel.peer.v1");

    impl std::fmt::Debug for JoinRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "JoinRequest({}, secret withheld)", self.name)
        }
    }

    impl std::fmt::Debug for JoinResponse {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "JoinResponse({}, keys withheld)", self.cluster_name)
        }
    }
}
