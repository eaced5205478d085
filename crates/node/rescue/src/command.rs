//! The command line of `gemeld rescue`: arguments, opening the disks, printing and exit codes.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde::Serialize;

use crate::disk::ReadOnlyDisk;
use crate::error::RescueError;
use crate::export::{ExportRequest, export};
use crate::findings::Outcome;
use crate::inspect::{Depth, inspect};
use crate::output::{Format, Output};
use crate::select::Selector;
use crate::survey::{OtherDisk, OtherKind, Survey};
use gemel_data_plane::pool_keys::PoolKeys;
use gemel_disk::Disk;
use gemel_service::terminal;

/// The subcommands of `gemeld rescue`.
#[derive(Debug, Subcommand)]
pub enum RescueTask {
    /// List the pools, volumes and snapshots on disks, and check that their data can be read.
    #[command(after_help = EXIT_CODES)]
    Inspect {
        /// Only list; do not read the volumes' data.
        #[arg(long)]
        quick: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Write a volume or a snapshot to a new raw or qcow2 file. Lost ranges are listed in FILE.lost.
    #[command(after_help = EXIT_CODES, override_usage = "gemeld rescue export [OPTIONS] <VOLUME[@SNAPSHOT]> <FILE> --disk <PATH>...")]
    Export {
        /// A volume's name or id:NUMBER, optionally with a snapshot's name or the time of a recovery point.
        #[arg(value_name = "VOLUME[@SNAPSHOT]")]
        source: Selector,
        /// The file to create.
        file: PathBuf,
        /// The file's format (default: qcow2 if its name ends in .qcow2, otherwise raw).
        #[arg(long)]
        format: Option<Format>,
        /// The volume's size, such as 500G, if the pool does not record it.
        #[arg(long, value_parser = gemel_rpc::size::parse)]
        size: Option<u64>,
        #[command(flatten)]
        common: Common,
    },
}

#[derive(Debug, Args)]
pub struct Common {
    /// Disks or disk images, in any order. May be repeated.
    #[arg(long = "disk", value_name = "PATH", required = true, num_args = 1..)]
    disks: Vec<PathBuf>,
    /// The key file of encrypted disks. Repeat it for the disks of several nodes.
    #[arg(long = "key-file", value_name = "PATH")]
    key_files: Vec<PathBuf>,
    /// Use only this pool: NODE, CLUSTER/NODE, or at least four characters of its UUID.
    #[arg(long)]
    pool: Option<String>,
    /// Read images without mapping them, for images on failing or remote storage.
    #[arg(long)]
    no_mmap: bool,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
}

/// Runs a task, prints its report, and returns the exit code for its outcome.
///
/// # Errors
/// If there is nothing to report.
pub fn run(task: &RescueTask) -> Result<ExitCode, RescueError> {
    let outcome = match task {
        RescueTask::Inspect { quick, common } => {
            let depth = if *quick { Depth::Metadata } else { Depth::Data };
            let inspection = inspect(&common.survey()?, common.pool.as_deref(), depth)?;
            common.print(&inspection)?;
            inspection.outcome
        }
        RescueTask::Export { source, file, format, size, common } => {
            // Opening a pool may take minutes, so the file is checked first.
            let output = identity(file).ok();
            if output.is_some() && common.disks.iter().any(|disk| identity(disk).ok() == output) {
                return Err(RescueError::OutputIsDisk(file.clone()));
            }
            let format = format
                .or_else(|| Format::by_name(file))
                .ok_or_else(|| RescueError::UnsupportedOutput(file.clone()))?;
            Output::check(file)?;
            let request =
                ExportRequest { pool: common.pool.as_deref(), source, file, format, size_bytes: *size };
            let report = export(&common.survey()?, &request)?;
            common.print(&report)?;
            report.outcome
        }
    };
    Ok(ExitCode::from(match outcome {
        Outcome::Whole | Outcome::Unchecked => 0,
        Outcome::Failed => 1,
        Outcome::Partial => 2,
    }))
}

impl Common {
    /// A path that does not exist is an error, because it is probably mistyped. Other unusable disks are only listed.
    fn survey(&self) -> Result<Survey, RescueError> {
        let load = |path: &PathBuf| {
            // For a missing file, the service's message would advise creating a new key.
            path.metadata().map_err(RescueError::of_file("read key file", path))?;
            Ok(PoolKeys::load(path)?)
        };
        let keys = self.key_files.iter().map(load).collect::<Result<Vec<_>, RescueError>>()?;
        let (mut seen, mut disks, mut unopened) = (BTreeSet::new(), Vec::<Rc<dyn Disk>>::new(), Vec::new());
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        for path in &self.disks {
            if !seen.insert(identity(path).map_err(RescueError::of_file("open disk", path))?) {
                continue;
            }
            match ReadOnlyDisk::open(path, !self.no_mmap, deadline) {
                Ok(disk) => disks.push(Rc::new(disk)),
                Err(error) => {
                    let (path, reason) = (path.display().to_string(), error.to_string());
                    unopened.push(OtherDisk { path, kind: OtherKind::Unreadable, reason });
                }
            }
        }
        let mut survey = Survey::of(disks, &keys);
        survey.other_disks.extend(unopened);
        Ok(survey)
    }

    fn print(&self, report: &(impl Display + Serialize)) -> Result<(), RescueError> {
        let mut output = io::stdout().lock();
        let printed = match self.json {
            true => {
                terminal::json(report).map_err(io::Error::from).and_then(|text| writeln!(output, "{text}"))
            }
            false => output.write_all(terminal::page(&report.to_string(), report).as_bytes()),
        };
        match printed {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            printed => printed.map_err(RescueError::of_file("write", Path::new("standard output"))),
        }
    }
}

/// The same value for all paths of one device or file.
fn identity(path: &Path) -> io::Result<(u64, Option<u64>)> {
    let found = path.metadata()?;
    Ok(if found.file_type().is_block_device() {
        (found.rdev(), None)
    } else {
        (found.dev(), Some(found.ino()))
    })
}

const EXIT_CODES: &str =
    "Exit codes: 0 whole, 2 partial (data is lost or uncertain), 1 failed, 64 usage error.";

/// How long to wait for disks that are in use, in all.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
