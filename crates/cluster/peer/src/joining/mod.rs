//! Joining a cluster: a machine presents a [token](token::JoinToken) and receives a certificate for its own key.
//!
//! The machine connects to the node that issued the token, verifies the node's certificate against the CA named in the
//! token, and sends the token's secret with its public key. The [join service](service::JoinService) checks the secret against
//! the [token store](token_store::TokenStore) and returns the certificate, the CA certificate and the list of members. A node,
//! unlike the witness, also receives the CA's private key. A member's own private key never leaves its machine.
//!
//! Guarantees: each token admits one key. A retry with the same key succeeds, so an interrupted join can always be
//! repeated. Left to others: writing the files on the joining machine (the command line).

pub mod client;
pub mod protection;
pub mod rate_limit;
pub mod service;
pub mod token;
pub mod token_store;

/// The version of the join protocol.
pub(crate) const JOINING_PROTOCOL: u32 = 1;
