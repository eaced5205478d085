//! The SCSI direct-access block device: SAM-5 task management, SPC-4 primary commands and SBC-3 block commands over a
//! [`gemel_volume::device::BlockDevice`].
//!
//! A [`logical_unit::LogicalUnit`] is one volume as its initiators see it. It manages nexuses, tasks, unit attentions,
//! mode parameters and reservations, and turns a CDB and its data into device requests. It uses no transport, socket or
//! clock. A transport attaches nexuses, admits tasks when their command arrives, executes them when their data is
//! complete, and computes its own residuals.
//!
//! Guarantees: no CDB or parameter list can cause a panic or an allocation beyond [`limits`]. A task that was aborted,
//! or whose nexus was lost or preempted, has no effect on the medium once its drain has completed. A write that its
//! host has abandoned never lands on that host's newer data (`fence`).

pub mod asymmetric_access;
pub mod attention;
pub mod cdb;
pub mod chunk_semaphore;
pub mod command;
pub mod copy;
pub mod forward;
pub mod identity;
pub mod limits;
pub mod logical_unit;
pub mod mutant;
mod nexuses;
pub mod operation;
pub mod plain_read;
pub mod plain_write;
pub mod probe;
pub mod reservation;
pub mod sanitize;
pub mod sense;
pub mod session;
pub mod space;
mod suspension;
pub mod target;
pub mod task_set;
pub mod write_access;

mod atomic;
mod capacity;
mod copy_parameters;
mod copy_results;
mod copy_tokens;
mod deadline;
mod execution;
mod fence;
mod inquiry;
mod maintenance;
mod medium;
mod mode;
mod mode_page;
mod provisioning;
pub mod rate_limit;
mod serving;
mod target_port_groups;
mod unit_control;
mod vital_product_data;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

/// The same allocator as in `gemeld`, because simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
