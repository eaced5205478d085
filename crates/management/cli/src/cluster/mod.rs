//! `gemel cluster`: the commands that create or join a cluster, which run on the machine being set up.
//!
//! `init` and `join` write local files. Only `join` contacts another machine: the node that issued the token. Both can
//! be interrupted at any point and repeated. All other cluster commands send a request to a running node.

pub mod args;
pub mod backup;
pub mod configuration;
pub mod disks;
pub mod init;
pub mod join;
pub mod pair;
pub mod paths;
mod protection;
pub(crate) mod rotation;
