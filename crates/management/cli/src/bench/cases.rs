//! The loads of the benchmark.

use gemel_load::Workload;

/// One load.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// The stable name in JSON.
    pub name: &'static str,
    /// The name in the table.
    pub title: &'static str,
    /// What it does.
    pub workload: Workload,
}

impl Case {
    /// Whether the case changes the volume.
    pub fn writes(&self) -> bool {
        self.workload.write_percent > 0
    }
}

/// The cases for a volume of `size_bytes`. Only a temporary volume is written.
pub fn select(is_temporary: bool, size_bytes: u64) -> Vec<Case> {
    let cases = CASES.into_iter().map(|(name, title, workload)| Case { name, title, workload });
    let fits = |case: &Case| u64::from(case.workload.block_bytes) <= size_bytes;
    cases.filter(|case| is_temporary || !case.writes()).filter(fits).collect()
}

/// Reads come first, because random writes fragment the volume.
const CASES: [(&str, &str, Workload); 7] = [
    ("random-read-4k-depth-1", "4 KiB random read, depth 1", Workload::random(0, 4096, 1)),
    ("random-read-4k-depth-32", "4 KiB random read, depth 32", Workload::random(0, 4096, 32)),
    ("sequential-read-1m", "1 MiB sequential read, depth 8", Workload::sequential(0, 1 << 20, 8)),
    ("random-write-4k-depth-1", "4 KiB random write, depth 1", Workload::random(100, 4096, 1)),
    ("random-write-4k-depth-32", "4 KiB random write, depth 32", Workload::random(100, 4096, 32)),
    ("mixed-8k-depth-32", "8 KiB 70/30 read/write, depth 32", Workload::random(30, 8192, 32)),
    ("sequential-write-1m", "1 MiB sequential write, depth 8", Workload::sequential(100, 1 << 20, 8)),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_volume_is_only_read() {
        let writes =
            |cases: Vec<Case>| cases.iter().map(|case| case.workload.write_percent).collect::<Vec<_>>();
        assert_eq!(writes(select(false, 1 << 30)), [0, 0, 0]);
        assert_eq!(writes(select(false, 1 << 19)), [0, 0]);
        assert_eq!(writes(select(true, 1 << 30)), [0, 0, 0, 100, 100, 30, 100]);
    }
}
