//! A load generator for iSCSI and NVMe/TCP, shared by `gemel bench` and the benchmark suite.
//!
//! A [`Load`] keeps the queues of its sessions full from the calling thread, which it blocks. It batches sends and
//! receives, so that it is rarely the bottleneck. It accesses only the range that it was given, and never writes if
//! [`Workload::write_percent`] is zero. It does not verify the data that it reads.

mod generator;
mod iscsi;
mod nvme;
mod session;
mod workload;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

pub use gemel_base::histogram::Histogram;
pub use gemel_iscsi::initiator::{ChapCredential, InitiatorError};
pub use gemel_nvme::status::Status;
pub use generator::Load;
pub use nvme::Controller;
pub use workload::{Access, Accesses, Contents, Workload};

/// Where a logical unit is, and how to log in to it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: SocketAddr,
    /// TargetName, or the name of an NVMe subsystem, which chooses that protocol.
    pub target_name: String,
    /// The logical unit. Its namespace has the next number.
    pub lun: u8,
    pub initiator_name: String,
    /// The initiator's secret or key, if the target requires one.
    pub chap: Option<ChapCredential>,
}

impl Endpoint {
    /// LUN 0 of a target, as `INITIATOR_NAME` and without CHAP.
    pub fn new(address: SocketAddr, target_name: &str) -> Self {
        let (target_name, initiator_name) = (target_name.to_owned(), INITIATOR_NAME.to_owned());
        Self { address, target_name, lun: 0, initiator_name, chap: None }
    }
}

/// The commands that completed in a period.
#[derive(Clone, Debug, Default)]
pub struct Measurement {
    /// Reads and writes.
    pub operations: u64,
    /// The data that they transferred.
    pub bytes: u64,
    /// The length of the period.
    pub elapsed: Duration,
    /// The latency of each operation. Quantiles are at most a sixteenth too high.
    pub latency_ns: Histogram,
    /// Commands that were repeated after a unit attention, for example because a pair changed state.
    pub retries: u64,
}

impl Measurement {
    /// Operations per second.
    pub fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    pub fn bytes_per_second(&self) -> f64 {
        self.bytes as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The latency at `quantile`, from 0 to 1.
    pub fn latency(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.latency_ns.quantile(quantile))
    }

    pub fn mean_latency(&self) -> Duration {
        Duration::from_nanos(self.latency_ns.sum() / self.latency_ns.count().max(1))
    }

    /// Counts one operation.
    pub fn record(&mut self, bytes: u32, latency: Duration) {
        self.operations += 1;
        self.bytes += u64::from(bytes);
        self.latency_ns.record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Appends a later period.
    pub fn merge(&mut self, later: &Self) {
        self.operations += later.operations;
        self.bytes += later.bytes;
        self.elapsed += later.elapsed;
        self.latency_ns.merge(&later.latency_ns);
        self.retries += later.retries;
    }
}

/// Why a load failed. The [`Load`] is unusable afterwards.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The connection failed or was closed, or the target did not respond within [`TIMEOUT`].
    #[error("the connection to the target failed: {0}")]
    Connection(#[from] io::Error),
    /// The target refused the login or violated the protocol.
    #[error(transparent)]
    Initiator(#[from] InitiatorError),
    /// A command failed.
    #[error("a command failed with SCSI status {status:#04x}{}", sense_text(*.sense))]
    Command {
        /// The SCSI status.
        status: u8,
        /// The sense key, the additional sense code and its qualifier.
        sense: Option<(u8, u8, u8)>,
    },
    /// An NVMe command failed.
    #[error("a command failed with NVMe status {:#05x}", .0.0 & 0x7ff)]
    Status(Status),
    /// The workload is empty, or does not fit the logical unit.
    #[error("invalid workload: {0}")]
    Workload(&'static str),
}

fn sense_text(sense: Option<(u8, u8, u8)>) -> String {
    sense.map_or_else(String::new, |(key, code, qualifier)| {
        format!(", sense key {key:X}h, additional sense {code:02X}h/{qualifier:02X}h")
    })
}

/// The default InitiatorName.
pub(crate) const INITIATOR_NAME: &str = "iqn.2026-11.io.gemel:bench";
/// How long a target may be unresponsive.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// As a limit on the address range: no limit.
pub const WHOLE_VOLUME: u64 = u64::MAX;
