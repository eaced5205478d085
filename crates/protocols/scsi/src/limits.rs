//! All limits of the SCSI layer, in one place, so that the VPD pages match the implementation.

use std::time::Duration;

/// Largest data transfer of one command, in bytes: one command can hold that much memory.
pub const TRANSFER_BYTES: u32 = 8 << 20;
/// Optimal transfer length, in bytes: large enough to fill the columns of many batches.
pub(crate) const OPTIMAL_TRANSFER_BYTES: u32 = 1 << 20;
/// Longest range that one WRITE SAME may write, in bytes.
pub(crate) const WRITE_SAME_BYTES: u32 = 16 << 20;
/// Maximum logical blocks in one COMPARE AND WRITE. The field has 8 bits.
pub(crate) const COMPARE_AND_WRITE_BLOCKS: u8 = 255;
/// Maximum logical blocks that one UNMAP may release over all of its descriptors.
pub const UNMAP_BLOCKS: u32 = 1 << 20;
/// Maximum descriptors in one UNMAP parameter list.
pub const UNMAP_DESCRIPTORS: u32 = 256;
/// Longest parameter list of any command but EXTENDED COPY and UNMAP, in bytes.
pub(crate) const PARAMETER_LIST_BYTES: usize = 64 << 10;
/// Maximum runs in one GET LBA STATUS response.
pub(crate) const LBA_STATUS_RUNS: usize = 1024;
/// Maximum tasks in a logical unit, over all nexuses. Further commands get TASK SET FULL.
pub(crate) const TASKS: usize = 16384;
/// Maximum tasks of one nexus. Further commands get TASK SET FULL.
pub(crate) const TASKS_PER_NEXUS: usize = 1024;
/// Maximum unit attentions queued for one nexus. Each code is queued at most once, and there are fewer codes than this.
pub const ATTENTIONS: usize = 16;
/// Number of lost nexuses that are remembered, so that a returning initiator gets I_T NEXUS LOSS OCCURRED.
pub(crate) const LOST_NEXUSES: usize = 1024;
/// How long a command waits on a node that cannot complete it. Most failovers are shorter, and the answer reaches the host
/// within three seconds.
pub const ANSWER_TIME: Duration = Duration::from_millis(2500);
/// How many writes of a host that uses several paths a logical unit remembers. Each takes 32 bytes.
pub(crate) const RECENT_WRITES: usize = 512;
/// The hosts whose writes a logical unit tells apart. With more, each path is probed again.
pub(crate) const FENCED_HOSTS: usize = 256;
/// How long a command waits for its volume's rate limits before it gets BUSY. The transports keep the backlog, so this is
/// reached mainly by commands that were under way when a limit was set.
pub const RATE_LIMIT_HOLD: Duration = Duration::from_secs(9);
/// How long a node's path must be in standby before it counts as blocking initiators that register on every path. No
/// failover takes this long.
pub(crate) const STRANDED_AFTER: Duration = Duration::from_secs(10);
/// Maximum commands that a node has in flight at the other node. Further commands get TASK SET FULL.
pub(crate) const FORWARDED_COMMANDS: usize = 4096;
/// Maximum bytes of those commands, data-out and expected data-in together.
pub const FORWARDED_BYTES: usize = 64 << 20;
/// What locks, commands that move no blocks, and a volume with no such command may add to both limits, as a divisor, so that a
/// backlog cannot keep them out.
pub const FORWARDED_RESERVE_DIVISOR: usize = 16;
/// Maximum paths of a node's shared targets: each LUN that a session uses is one.
pub const LUN_PATHS: usize = 1 << 18;
/// Maximum nexuses of the other node: its sessions with volumes' own targets, and its paths.
pub(crate) const FORWARDED_NEXUSES: usize = 65536 + LUN_PATHS;
/// Maximum retries of a command that the other node did not start. Each goes to whichever node serves by then.
pub(crate) const FORWARD_ATTEMPTS: usize = 4;
/// Persistent reservation registrations.
pub(crate) const REGISTRATIONS: usize = 1024;
/// EXTENDED COPY: copy target descriptors.
pub(crate) const COPY_TARGETS: u16 = 16;
/// EXTENDED COPY: segment descriptors.
pub(crate) const COPY_SEGMENTS: u16 = 64;
/// EXTENDED COPY: bytes that one segment descriptor may copy.
pub(crate) const COPY_SEGMENT_BYTES: u32 = 16 << 20;
/// EXTENDED COPY results that are kept for RECEIVE COPY RESULTS.
pub(crate) const COPY_RESULTS: usize = 64;
/// Maximum bytes that one token represents or that one command writes with it. This is small enough to copy while a
/// host waits, if the blocks cannot be shared.
pub const TOKEN_BYTES: u64 = 256 << 20;
/// Ranges in one POPULATE TOKEN or WRITE USING TOKEN.
pub(crate) const TOKEN_RANGES: u16 = 64;
/// Maximum tokens in a logical unit. Each write is checked against the ranges of all of them.
pub const TOKENS: usize = 64;
/// Default inactivity timeout of a token.
pub(crate) const TOKEN_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum inactivity timeout that a host may request.
pub(crate) const MAX_TOKEN_TIMEOUT: Duration = Duration::from_secs(600);
/// Bytes read or written at a time by commands that process a range (VERIFY, copies, SANITIZE).
pub const CHUNK_BYTES: u32 = 1 << 20;
/// Maximum number of such chunks that a node has in memory, for all its logical units.
pub const CHUNKS: usize = 16;

const _: () = assert!(TRANSFER_BYTES.is_multiple_of(4096) && CHUNK_BYTES.is_multiple_of(4096));

/// Longest EXTENDED COPY descriptor list: all targets and all segments.
pub(crate) const fn copy_list_bytes() -> u32 {
    COPY_TARGETS as u32 * 32 + COPY_SEGMENTS as u32 * 28
}

/// Longest EXTENDED COPY parameter list.
pub(super) const fn copy_parameter_bytes() -> usize {
    16 + copy_list_bytes() as usize
}
