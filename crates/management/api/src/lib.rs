//! A node's side of the management API: authorization and auditing ([`calls`]), and each call's handler ([`management`]).
//!
//! The handlers choose the node, and leave the work to the services of [`gemel_control`]. The [`replication`] thread is here
//! because it both carries out calls and makes them.

pub mod calls;
mod images;
pub mod management;
pub mod replication;

gemel_message::catalog!("api", "control");
