//! The standard cases.

use gemel_load::Workload;

/// A workload with a name.
#[derive(Clone, Copy)]
pub struct Case {
    pub name: &'static str,
    pub workload: Workload,
}

impl Case {
    pub const fn new(name: &'static str, workload: Workload) -> Self {
        Self { name, workload }
    }

    pub fn writes(&self) -> bool {
        self.workload.write_percent > 0
    }

    /// Whether it writes as fast as an aged pool's cleaner allows.
    pub fn is_cleaner_bound(&self) -> bool {
        self.writes() && self.workload.queue_depth > 1
    }
}

pub const RANDOM_READ_1: Case = Case::new("random-read-1", Workload::random(0, 4096, 1));
pub const RANDOM_WRITE_1: Case = Case::new("random-write-1", Workload::random(100, 4096, 1));
pub const RANDOM_READ_32: Case = Case::new("random-read-32", Workload::random(0, 4096, 32));
pub const RANDOM_WRITE_32: Case = Case::new("random-write-32", Workload::random(100, 4096, 32));
pub const RANDOM_READ_4X32: Case =
    Case::new("random-read-4x32", Workload { sessions: 4, ..RANDOM_READ_32.workload });
pub const RANDOM_WRITE_4X32: Case =
    Case::new("random-write-4x32", Workload { sessions: 4, ..RANDOM_WRITE_32.workload });
/// Nine tenths of the reads go to one tenth of the volume.
pub const SKEWED_READ_32: Case =
    Case::new("skewed-read-32", Workload { hot_percent: 89, ..RANDOM_READ_32.workload });
/// 70 % reads and 30 % writes.
pub const MIXED_8K: Case = Case::new("mixed-8k", Workload::random(30, 8192, 32));
pub const READ_128K: Case = Case::new("read-128k", Workload::sequential(0, 128 << 10, 8));
pub const WRITE_128K: Case = Case::new("write-128k", Workload::sequential(100, 128 << 10, 8));
pub const READ_1M: Case = Case::new("read-1m", Workload::sequential(0, 1 << 20, 4));
pub const WRITE_1M: Case = Case::new("write-1m", Workload::sequential(100, 1 << 20, 4));
