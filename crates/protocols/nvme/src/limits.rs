//! All limits of the NVMe layer, in one place, so that Identify matches the implementation.

use std::time::Duration;

/// Largest data transfer of one command.
pub const TRANSFER_BYTES: u32 = 1 << 20;
/// Largest data that a host may send with an admin command.
pub(crate) const ADMIN_DATA_BYTES: u32 = 32 << 10;
/// Largest data in a command capsule. Transfers up to this size never wait for memory.
pub(crate) const CAPSULE_BYTES: u32 = 8 << 10;
pub const QUEUE_ENTRIES: u16 = 128;
/// Outstanding commands before a host is admitted.
pub(crate) const UNCONNECTED_COMMANDS: usize = 2;
/// I/O queues of a controller.
pub(crate) const IO_QUEUES: u16 = 64;
/// Controllers of one host with one subsystem on a node.
pub const CONTROLLERS_OF_HOST: usize = 16;
/// The highest namespace identifier. Each namespace is an ANA group, and hosts read room for all of them at each change.
pub const NAMESPACES: u32 = 4096;
/// Outstanding Asynchronous Event Requests.
pub(crate) const EVENT_REQUESTS: usize = 4;
/// Reservation notifications that wait to be read.
pub(crate) const NOTIFICATIONS: usize = 64;
/// How long a host may send none of the data that it was asked for.
pub(crate) const DATA_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a closed connection may take to send its last PDUs.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The keep-alive timeout of a discovery controller whose host sets none, or a longer one.
pub const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// How often a controller compares its namespaces with what it has reported.
pub const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a command is held back for its volume's rate limits. It then gets a path error, on which the host repeats it.
/// Linux resets the controller if a command takes 30 seconds.
pub(crate) const THROTTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a queue may stay full of such commands. The oldest then get that error, so that the host can send a heartbeat.
pub(crate) const FULL_QUEUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a disabled controller waits to be enabled.
pub const DISABLED_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a host that has sent no Keep Alive yet may take to connect its next I/O queue.
pub(crate) const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

const _: () = assert!(THROTTLE_TIMEOUT.as_secs() + gemel_scsi::limits::RATE_LIMIT_HOLD.as_secs() < 30);
