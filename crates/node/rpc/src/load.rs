//! Totals of load figures, and the sum of two nodes' figures.

use super::management::{IoLoad, Load};

impl IoLoad {
    /// Reads and writes per second.
    pub fn iops(&self) -> u64 {
        self.read_iops + self.write_iops
    }

    /// Bytes read and written per second.
    pub fn bytes_per_second(&self) -> u64 {
        self.read_bytes_per_second + self.write_bytes_per_second
    }

    /// The mean latency of reads and writes, in microseconds.
    pub fn latency_us(&self) -> u64 {
        mean((self.read_latency_us, self.reads), (self.write_latency_us, self.writes))
    }

    fn add(&mut self, other: &Self) {
        self.read_latency_us = mean((self.read_latency_us, self.reads), (other.read_latency_us, other.reads));
        self.write_latency_us =
            mean((self.write_latency_us, self.writes), (other.write_latency_us, other.writes));
        self.reads += other.reads;
        self.writes += other.writes;
        self.read_iops += other.read_iops;
        self.write_iops += other.write_iops;
        self.read_bytes_per_second += other.read_bytes_per_second;
        self.write_bytes_per_second += other.write_bytes_per_second;
    }
}

impl Load {
    /// Adds another node's load of the same period.
    pub fn add(&mut self, other: Self) {
        self.total.get_or_insert_default().add(&other.total.unwrap_or_default());
        for (rows, others) in [(&mut self.volumes, other.volumes), (&mut self.hosts, other.hosts)] {
            for other in others {
                match rows.iter_mut().find(|row| row.name == other.name) {
                    Some(row) => row.add(&other),
                    None => rows.push(other),
                }
            }
        }
        // Both series end now, so they are aligned at their ends, whatever the clocks say.
        for (point, other) in self.series.iter_mut().rev().zip(other.series.iter().rev()) {
            point.add(other);
        }
        self.sort();
    }

    /// Puts the busiest volumes and hosts first.
    pub fn sort(&mut self) {
        for rows in [&mut self.volumes, &mut self.hosts] {
            rows.sort_by_key(|row| std::cmp::Reverse(row.reads + row.writes));
        }
    }
}

/// The mean of two means, each with its count.
fn mean(one: (u64, u64), other: (u64, u64)) -> u64 {
    let total = |(mean, count): (u64, u64)| u128::from(mean) * u128::from(count);
    let mean = (total(one) + total(other)).checked_div(u128::from(one.1 + other.1));
    mean.and_then(|mean| mean.try_into().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_added_and_latencies_are_weighted() {
        let row = |name: &str, reads, read_latency_us| IoLoad {
            name: name.to_owned(),
            reads,
            read_iops: reads,
            read_latency_us,
            ..IoLoad::default()
        };
        let mut load = Load { volumes: vec![row("a", 30, 100)], ..Load::default() };
        load.add(Load { volumes: vec![row("a", 10, 500), row("b", 50, 7)], ..Load::default() });
        assert_eq!(load.volumes, [row("b", 50, 7), row("a", 40, 200)]);
    }
}
