//! The reports as text for an administrator.

use std::fmt::{self, Display, Formatter};

use crate::export::ExportReport;
use crate::findings::{Losses, Outcome, Warning};
use crate::inspect::{DiskReport, Inspection, PoolReport, ViewReport, VolumeReport};
use crate::slots::DiskState;
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_seconds;

impl Display for Inspection {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.pools.iter().try_for_each(|pool| writeln!(f, "{pool}"))?;
        if !self.other_disks.is_empty() {
            writeln!(f, "disks in no pool")?;
            self.other_disks.iter().try_for_each(|disk| writeln!(f, "  {}: {}", disk.path, disk.reason))?;
            writeln!(f)?;
        }
        f.write_str(match self.outcome {
            Outcome::Whole => "All volumes and snapshots can be read.\n",
            Outcome::Unchecked => "The data was not read. Run this without --quick to check it.\n",
            Outcome::Partial => {
                "Some data is lost, unreadable or uncertain. `gemeld rescue export` saves the rest.\n"
            }
            Outcome::Failed => "No pool can be read from these disks.\n",
        })
    }
}

impl Display for PoolReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, format {}\n", self.title, self.format)?;
        table(f, ["SLOT", "STATE", "DISK", "NOTES"], self.disks.iter().map(disk_row))?;
        writeln!(f)?;
        match &self.error {
            Some(error) => writeln!(f, "  error: the pool cannot be opened: {error}")?,
            None if self.volumes.is_empty() => writeln!(f, "  no volumes")?,
            None => table(
                f,
                ["VOLUME", "ID", "SIZE", "USED", "DATA", "NOTES"],
                self.volumes.iter().flat_map(volume_rows),
            )?,
        }
        if self.volumes.iter().any(|volume| !volume.size_recorded) {
            writeln!(
                f,
                "\n  Volumes shown as id:NUMBER have no recorded name or size (release 0.1.0). Export them under that name."
            )?;
        }
        let mut warnings: Vec<&Warning> = self.warnings.iter().collect();
        for (name, view) in self.volumes.iter().flat_map(views) {
            warnings.extend(&view.warnings);
            if view.lost.bytes > 0 {
                write!(f, "\n  lost in {name}: ")?;
                lost_ranges(f, &view.lost)?;
            }
        }
        warnings.dedup();
        warnings.iter().try_for_each(|warning| writeln!(f, "\n  warning: {}", warning.message))
    }
}

impl Display for ExportReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let source =
            self.snapshot.as_ref().map_or(self.volume.clone(), |name| format!("{}@{name}", self.volume));
        let how = if self.outcome == Outcome::Whole { "exported" } else { "partly exported" };
        let (size, data) = (show_size(self.size_bytes), show_size(self.data_bytes));
        writeln!(f, "{how} {source} to {}: {size}, with {data} of data", self.file)?;
        if let Some(bytes) = self.sector_bytes.filter(|bytes| *bytes != 512) {
            writeln!(
                f,
                "the volume has {bytes}-byte sectors: attach or import the image with that sector size"
            )?;
        }
        if let Some(list) = &self.lost_file {
            write!(f, "lost, and zeros in the image: ")?;
            lost_ranges(f, &self.lost)?;
            writeln!(f, "{list} lists all lost ranges")?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {}", warning.message))
    }
}

fn disk_row(DiskReport { disk, read_errors }: &DiskReport) -> [String; 4] {
    let state = match disk.state {
        DiskState::Current => "current",
        DiskState::Duplicate => "duplicate",
        DiskState::Rebuilding => "rebuilding",
        DiskState::Truncated => "truncated",
        DiskState::Stale => "stale",
        DiskState::Missing => "missing",
    };
    let notes = [
        disk.fast.then(|| "fast tier".to_owned()),
        disk.encrypted.then(|| "encrypted".to_owned()),
        (disk.path.is_some() && !disk.used).then(|| "not used".to_owned()),
        (disk.used && disk.state != DiskState::Current).then(|| "used where its checksums match".to_owned()),
        (*read_errors > 0).then(|| format!("bad reads: {read_errors}")),
    ];
    [
        disk.slot.to_string(),
        state.to_owned(),
        disk.path.clone().unwrap_or_else(|| "-".to_owned()),
        join(notes),
    ]
}

/// The volume's current contents and its snapshots, each with the name that selects it.
fn views(volume: &VolumeReport) -> impl Iterator<Item = (String, &ViewReport)> {
    let name = &volume.current.name;
    let snapshots =
        volume.snapshots.iter().map(move |snapshot| (format!("{name}@{}", snapshot.name), snapshot));
    [(name.clone(), &volume.current)].into_iter().chain(snapshots)
}

fn volume_rows(volume: &VolumeReport) -> impl Iterator<Item = [String; 6]> {
    views(volume).enumerate().map(|(index, (name, view))| {
        let size = match view.size_bytes.map(show_size) {
            Some(size) if volume.size_recorded => size,
            Some(size) => format!(">={size}"),
            None => "?".to_owned(),
        };
        let data = match view.outcome {
            _ if view.lost.bytes > 0 => format!("{} lost", show_size(view.lost.bytes)),
            Outcome::Whole => "readable".to_owned(),
            Outcome::Unchecked => "not read".to_owned(),
            Outcome::Partial | Outcome::Failed => "uncertain".to_owned(),
        };
        if index > 0 {
            let taken = view.taken_unix_ms.map(|taken| format!("taken {}", show_seconds(taken)));
            return [name, String::new(), size, String::new(), data, join([taken])];
        }
        let window =
            |(first, last)| format!("recovery points from {} to {}", show_seconds(first), show_seconds(last));
        let notes = [
            volume.mirrored.then(|| format!("mirrored, version {}", view.version)),
            volume.sector_bytes.filter(|bytes| *bytes != 512).map(|bytes| format!("{bytes}-byte sectors")),
            volume.clone_of.as_ref().map(|origin| format!("clone of {origin}")),
            volume.recovery_window_unix_ms.map(window),
        ];
        [name, volume.id.to_string(), size, show_size(volume.used_bytes), data, join(notes)]
    })
}

fn lost_ranges(f: &mut Formatter<'_>, lost: &Losses) -> fmt::Result {
    let noun = if lost.range_count == 1 { "range" } else { "ranges" };
    writeln!(f, "{} in {} {noun}", show_size(lost.bytes), lost.range_count)?;
    for range in lost.ranges.iter().take(SHOWN_RANGES) {
        writeln!(f, "    {} bytes at offset {}", range.length, range.offset)?;
    }
    match lost.range_count.saturating_sub(SHOWN_RANGES as u64) {
        0 => Ok(()),
        more => writeln!(f, "    and {more} more"),
    }
}

fn table<const N: usize>(
    f: &mut Formatter<'_>,
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> fmt::Result {
    let rows: Vec<[String; N]> = [head.map(str::to_owned)].into_iter().chain(rows).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    rows.iter().try_for_each(|row| {
        let line: String = row.iter().zip(widths).map(|(cell, width)| format!("  {cell:width$}")).collect();
        writeln!(f, "{}", line.trim_end())
    })
}

fn join<const N: usize>(notes: [Option<String>; N]) -> String {
    Vec::from_iter(notes.into_iter().flatten()).join("; ")
}

const SHOWN_RANGES: usize = 10;
