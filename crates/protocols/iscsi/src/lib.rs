//! The iSCSI target side (RFC 7143) as pure state machines: bytes in, effects out.
//!
//! This crate uses no socket, clock or runtime. The caller, called the *driver*, moves the bytes and passes in the
//! current time and random bytes. There is one [`Connection`] per TCP connection, and one [`Sessions`] and one
//! [`DataBudget`] for all of them. CDBs, status and sense data are opaque here: `scsi` interprets them, and the daemon
//! connects the two crates.

pub mod connection;
pub mod initiator;
pub mod login;
pub mod pdu;
pub mod policy;
pub mod sessions;
pub mod settings;
pub mod text;

pub use budget::DataBudget;
pub use connection::{Connection, ConnectionContext, Event};
pub use gemel_base::budget;
pub use gemel_base::iscsi_name as names;
pub use names::IscsiName;
pub use policy::LoginPolicy;
pub use sessions::Sessions;
pub use settings::TargetSettings;

gemel_message::catalog!("iscsi");
