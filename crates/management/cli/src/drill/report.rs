//! The drill report, in Markdown.

use std::fmt::Write;
use std::time::Duration;

use serde::Serialize;

/// The I/O timeouts of common hosts in seconds, shortest first.
const LIMITS: [(&str, u64); 3] = [
    ("XenServer / XCP-ng HA", 30),
    ("open-iscsi, without queueing", 120),
    ("VMware ESX (all paths down)", 140),
];

/// The results of a drill.
#[derive(Debug, Serialize)]
pub struct Report {
    pub cluster: String,
    /// The time of the drill, in RFC 3339 format.
    pub time: String,
    /// The steps, in order.
    pub acts: Vec<Step>,
    /// Commands that the host executed.
    pub operations: u64,
    /// Reads that returned data other than what was written.
    pub wrong: u64,
}

/// One step of a drill.
#[derive(Debug, Serialize)]
pub struct Step {
    /// The step as named in JSON output. Scripts compare it, so the wording must not change.
    pub what: String,
    /// The step as named in the report.
    #[serde(skip)]
    pub title: String,
    /// The longest time that a host command took during the step.
    pub stall_ms: u64,
    /// The time until the cluster was in sync again.
    pub healed_ms: u64,
}

impl Report {
    /// Whether all data was correct and every pause was shorter than the shortest host timeout.
    pub(crate) fn is_passed(&self) -> bool {
        self.wrong == 0 && self.worst() < Duration::from_secs(LIMITS[0].1)
    }

    /// As Markdown.
    pub fn text(&self) -> String {
        let mut text = format!(
            "# Drill of cluster {}, {}\n\n{}\n\n| Step | Longest I/O pause | Time to recover |\n|---|---|---|\n",
            self.cluster,
            self.time,
            self.verdict(),
        );
        // Writing to a string does not fail.
        for act in &self.acts {
            let (stall, healed) = (seconds(act.stall_ms), seconds(act.healed_ms));
            let _ = writeln!(text, "| {} | {stall} s | {healed} s |", act.title);
        }
        let mut stalls: Vec<u64> = self.acts.iter().map(|act| act.stall_ms).collect();
        stalls.sort_unstable();
        let at =
            |percent: usize| stalls.get((stalls.len() * percent).div_ceil(100).saturating_sub(1)).copied();
        let at = |percent| seconds(at(percent).unwrap_or(0));
        let _ = write!(
            text,
            "\nI/O pauses: median {} s, 90th percentile {} s, maximum {} s.\n\n| Host | Timeout | Margin |\n|---|---|---|\n",
            at(50),
            at(90),
            at(100)
        );
        for (who, limit) in LIMITS {
            let left =
                (limit * 1000).saturating_sub(u64::try_from(self.worst().as_millis()).unwrap_or(u64::MAX));
            let _ = writeln!(text, "| {who} | {limit} s | {} s |", seconds(left));
        }
        let _ = write!(
            text,
            "\nThe test host ran {} commands on a dedicated volume, with a path to each node, and read {} incorrect blocks.\n",
            self.operations, self.wrong
        );
        text
    }

    fn verdict(&self) -> &'static str {
        match (self.wrong, self.is_passed()) {
            (0, true) => "**Passed.** Hosts would have seen only a pause in I/O.",
            (0, false) => "**Failed.** An I/O pause exceeded a host timeout.",
            _ => {
                "**Failed. Incorrect data was read:** keep this report, create a support bundle on both nodes, and ask for help."
            }
        }
    }

    fn worst(&self) -> Duration {
        Duration::from_millis(self.acts.iter().map(|act| act.stall_ms).max().unwrap_or(0))
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{:02}", ms / 1000, ms % 1000 / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_says_how_it_went() {
        let act = |title: &str, stall_ms| Step {
            what: String::new(),
            title: title.to_owned(),
            stall_ms,
            healed_ms: 4000,
        };
        let mut report = Report {
            cluster: "main".to_owned(),
            time: "2026-11-22T12:00:00Z".to_owned(),
            acts: vec![act("moved to b", 30), act("node a killed", 2510)],
            operations: 1000,
            wrong: 0,
        };
        let text = report.text();
        for part in
            ["**Passed.**", "| node a killed | 2.51 s | 4.00 s |", "maximum 2.51 s", "| 30 s | 27.49 s |"]
        {
            assert!(text.contains(part), "{part} in {text}");
        }
        report.acts.push(act("node b killed", 31_000));
        assert!(!report.is_passed() && report.text().contains("exceeded a host timeout"));
        report.wrong = 1;
        assert!(report.text().contains("Incorrect data was read"));
    }
}
