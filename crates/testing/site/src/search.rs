//! Runs many walks, and shrinks and saves those that fail. `docs/internals/site-test.md` lists the variables.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::sync::Mutex;
use std::time::Duration;
use std::{env, fs, thread};

use gemel_test_support::sources::root;
use tempfile::TempDir;

use crate::act::Act;
use crate::oracles::TOLERATED;
use crate::report::{Counts, Finding, Report};
use crate::site::programs::MEMORY;
use crate::world::{Task, World};
use crate::{draw, shrink, walk};

/// The length of a drawn walk, unless the variable of this name is set.
pub const ACTS: usize = 70;

/// How walks are run.
pub enum Runner {
    /// With the programs in this directory.
    Real(PathBuf),
    /// With this `gemel-site-sim`.
    Simulated(PathBuf),
}

/// A walk with its name.
pub struct Candidate {
    name: String,
    task: Task,
}

impl Candidate {
    /// The walk of a seed, with at least so many acts.
    pub fn drawn(seed: u64, acts: usize) -> Self {
        Self::new(format!("seed-{seed}"), seed, draw::draw(seed, acts))
    }

    /// A walk that was saved. Its timing is that of the seed in its first line, if there is one.
    pub fn load(file: &Path) -> Self {
        let name = file.file_name().unwrap().to_str().unwrap().split('.').next().unwrap();
        let text = fs::read_to_string(root().join(file)).unwrap();
        let seed = text.lines().next().and_then(|line| line.strip_prefix("# seed-")?.parse().ok());
        Self::new(name.to_owned(), seed.unwrap_or(0), Act::parse_list(&text))
    }

    /// The same acts with the timing of another seed.
    pub fn with_timing(self, seed: u64) -> Self {
        Self { task: Task { seed, ..self.task }, ..self }
    }

    fn new(name: String, seed: u64, acts: Vec<Act>) -> Self {
        let deadline = Duration::from_secs(variable("DEADLINE").unwrap_or(180));
        Self { name, task: Task { acts, seed, deadline, until: variable("SIGNATURE") } }
    }
}

impl Runner {
    /// Runs one walk on a new site.
    pub fn run(&self, candidate: &Candidate) -> Report {
        self.run_task(&candidate.task)
    }

    /// Runs all walks, and returns their totals and each one's signatures that are not tolerated. The first walk with each
    /// signature is shrunk, in at most so many replays. Simulated walks use all processors.
    pub fn search(
        &self,
        candidates: impl Iterator<Item = Candidate> + Send,
        replays: usize,
    ) -> (Counts, Vec<Vec<String>>) {
        let is_real = matches!(self, Self::Real(_));
        let threads = if is_real { 1 } else { thread::available_parallelism().map_or(1, usize::from) };
        let (candidates, results) =
            (Mutex::new(candidates), Mutex::new((Counts::default(), Vec::<Vec<String>>::new())));
        let next = || candidates.lock().unwrap().next();
        let try_one = |candidate: Candidate| {
            let Candidate { name, task } = &candidate;
            if is_real {
                println!("{name}: {} acts", task.acts.len());
            }
            let report = self.run(&candidate);
            let is_wanted = |signature: &str| match &task.until {
                Some(until) => until == signature,
                None => !TOLERATED.contains(&signature),
            };
            let findings =
                Vec::from_iter(report.findings.iter().filter(|finding| is_wanted(&finding.signature)));
            let mut results = results.lock().unwrap();
            let known = results.1.concat();
            results.0.add(&report.counts);
            results.1.extend(
                (!findings.is_empty())
                    .then(|| findings.iter().map(|finding| finding.signature.clone()).collect()),
            );
            let count = results.0.walks();
            drop(results);
            if count == 1 || !findings.is_empty() {
                save(&format!("{name}.log"), &report.log);
            }
            if count % PROGRESS_WALKS == 0 {
                println!("{count} walks are done");
            }
            for finding in findings {
                self.explain(
                    &candidate,
                    &report,
                    finding,
                    if known.contains(&finding.signature) { 0 } else { replays },
                );
            }
        };
        thread::scope(|scope| {
            (0..threads).for_each(|_| _ = scope.spawn(|| std::iter::from_fn(next).for_each(try_one)))
        });
        let results = results.into_inner().unwrap();
        println!("{}", results.0);
        results
    }

    fn explain(
        &self,
        Candidate { name, task }: &Candidate,
        report: &Report,
        finding: &Finding,
        replays: usize,
    ) {
        println!("FAILED {name}, act {}: {}: {}", finding.act_index, finding.signature, finding.detail);
        let until = Some(finding.signature.clone());
        let replay =
            |acts: &[Act]| self.run_task(&Task { acts: acts.to_vec(), until: until.clone(), ..*task });
        let (acts, finding) = shrink::shrink(&task.acts, report, finding, replays, replay);
        let file = format!("{name}.{}.walk", finding.signature.replace('/', "."));
        let file = save(&file, &finding.saved_walk(task.seed, &acts));
        if replays > 0 {
            println!("{}", finding.script(&acts));
        }
        let command = if matches!(self, Self::Real(_)) { "make site" } else { "make sim WORLD=site" };
        println!("replay and shrink: {command} WALK={}", file.display());
    }

    fn run_task(&self, task: &Task) -> Report {
        let has_room =
            rustix::fs::statvfs(MEMORY).is_ok_and(|usage| usage.f_bavail * usage.f_frsize > 4 << 30);
        let parent = if has_room { PathBuf::from(MEMORY) } else { env::temp_dir() };
        let directory = TempDir::with_prefix_in("gemel-site-", parent).unwrap();
        match self {
            Self::Real(binaries) => walk::run(task, World::Real { binaries, directory: directory.path() }),
            Self::Simulated(simulator) => simulate(simulator, directory.path(), task),
        }
    }
}

fn simulate(simulator: &Path, directory: &Path, task: &Task) -> Report {
    let mut command = Command::new(simulator);
    // Page faults would take a tenth of the time.
    command.env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1:glibc.malloc.mmap_threshold=33554432:glibc.malloc.trim_threshold=4000000000:glibc.malloc.top_pad=16777216");
    let mut child =
        command.current_dir(directory).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(&serde_json::to_vec(task).unwrap()).unwrap();
    let output = child.wait_with_output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let (signature, detail) = ("simulator/failed".to_owned(), output.status.to_string());
        Report {
            findings: vec![Finding { signature, detail, act_index: task.acts.len() }],
            ..Report::default()
        }
    })
}

fn save(name: &str, text: &str) -> PathBuf {
    let folder = root().join(variable("OUTPUT").unwrap_or_else(|| PathBuf::from("target/site")));
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join(name), text).unwrap();
    folder.join(name)
}

/// A variable of `make site` or `make sim`.
pub fn variable<T: FromStr>(name: &str) -> Option<T> {
    let text = env::var(format!("SITE_{name}")).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not valid")))
}

const PROGRESS_WALKS: usize = 100;
