//! Alerts: which changes recipients are told of, and delivery by mail and webhook.
//!
//! `model` has their kinds. `control` collects the active alerts, and knows the recipients.

pub mod deliver;
pub mod message;
pub mod watch;

gemel_message::catalog!("alerts");
