//! Alerts: their kinds, which changes recipients are told of, and delivery by mail and webhook.
//!
//! `control` computes the active alerts, and knows the recipients.

pub mod attention;
mod causes;
pub mod deliver;
pub mod escalation;
pub mod message;
pub mod watch;

gemel_message::catalog!("alerts", "safe");
