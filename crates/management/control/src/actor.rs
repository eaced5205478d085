//! Who makes a management call, and through which interface.

use gemel_cluster::state::user::Role;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// Name of the user, API token, administrator identity or local account.
    pub name: String,
    /// The caller's role.
    pub role: Role,
    /// The interface that the caller used.
    pub way: CallSource,
    /// The caller's address.
    pub from: String,
}

/// The interface through which a call arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallSource {
    CommandLine,
    Console,
    /// The REST API.
    Script,
    /// Forwarded by the other node.
    Member,
}
