//! Shared parts of a storage node: configuration, state directory, event log, and the messages between its two threads.
//!
//! The data plane and the control plane do not depend on each other. They communicate only through [`engine`] and
//! [`control_requests`].

pub mod config;
pub mod control_requests;
pub mod disk_health;
pub mod disks;
pub mod engine;
pub mod event_log;
pub mod expansion;
pub mod floating;
pub mod importing;
pub mod internal_requests;
pub mod last_errors;
pub mod ldap;
pub mod member_addresses;
pub mod own_addresses;
pub mod pairing;
pub mod parity;
pub mod peer_clients;
mod peer_events;
pub mod pool_recreation;
pub mod remembered;

pub mod sessions;
pub mod snapshot_commands;
pub mod state_directory;
pub mod steady_clock;
pub mod syslog;
pub mod unused_disks;
pub mod upsd;
pub mod volume_access;
pub mod volume_names;
pub mod volume_spec;

gemel_message::catalog!("node");
