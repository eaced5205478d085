//! The target side of NVMe over TCP (NVMe 1.4, NVMe over Fabrics 1.1), in front of the logical units of `scsi`.
//!
//! This crate uses no socket or clock. Each TCP connection is one queue, in two halves. A [`connection::Connection`] turns
//! bytes into requests and replies into bytes, on any thread. A [`queue::Queue`] executes the requests on the ordering thread.
//!
//! A controller is one SCSI session, and a namespace is the LUN one below its identifier. Commands become SCSI commands, so
//! ordering, limits, reservations, draining and forwarding are those of the logical unit.
//!
//! Guarantees: no input causes a panic or an allocation beyond [`limits`]. A controller that is lost, reset or denied has no
//! effect on a volume once [`queue::Queue::close`] of its admin queue has completed (I16).

pub mod authentication;
pub mod command;
pub mod connection;
pub mod discovery;
pub mod fields;
pub mod host;
pub mod io;
pub mod limits;
pub mod queue;
pub mod status;

mod controller;
mod pdu;
mod reservation;

gemel_base::seeded_bugs! {
    /// A plausible bug in ending a controller.
    pub enum Mutant {
        /// A command starts although the keep-alive timer has expired.
        ExpiredControllerServes,
        /// A host's new controller starts before its lost one has drained.
        SuccessorDoesNotWait,
        /// The loss of an I/O queue leaves its commands running.
        LostQueueAbortsNothing,
    }
}
