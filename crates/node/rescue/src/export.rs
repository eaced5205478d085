//! `gemeld rescue export`: writes a volume or a snapshot to a new file. Lost ranges read as zeros there.

use std::io;
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::error::RescueError;
use crate::findings::{Losses, Outcome, Warning};
use crate::output::{Format, Output};
use crate::select::{Selection, Selector};
use crate::survey::Survey;
use crate::view::{Extent, Piece, View, bytes_of};
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::state::volume::MAX_VOLUME_BYTES;
use gemel_image::progress::Progress;
use gemel_image::qcow2::Clusters;
use gemel_rpc::size::show as show_size;

/// What to export, and where to.
#[derive(Clone, Debug)]
pub struct ExportRequest<'a> {
    /// The pool, if several have the volume.
    pub pool: Option<&'a str>,
    /// The volume or snapshot.
    pub source: &'a Selector,
    /// The file to create.
    pub file: &'a Path,
    pub format: Format,
    /// The size of the image, instead of the volume's.
    pub size_bytes: Option<u64>,
}

/// The result of an export. Its fields are those of `--json`.
#[derive(Debug, Serialize)]
pub struct ExportReport {
    /// Whole or partial.
    pub outcome: Outcome,
    /// The pool's UUID.
    pub pool: String,
    /// The volume's name.
    pub volume: String,
    /// The snapshot's name, or the time of the recovery point.
    pub snapshot: Option<String>,
    pub file: String,
    pub format: Format,
    /// The size of the volume in the image.
    pub size_bytes: u64,
    /// The volume's logical block size, which the image does not record.
    pub sector_bytes: Option<u32>,
    /// The data that was saved.
    pub data_bytes: u64,
    /// The ranges that could not be saved.
    pub lost: Losses,
    /// The file that lists all of them.
    pub lost_file: Option<String>,
    /// The warnings of the pool and of the volume.
    pub warnings: Vec<Warning>,
}

/// Exports a volume or a snapshot. Progress goes to standard error.
///
/// # Errors
/// If the source is not found, or the file cannot be written. No file is left then.
pub fn export(survey: &Survey, request: &ExportRequest<'_>) -> Result<ExportReport, RescueError> {
    let selection = survey.select(request.pool, request.source)?;
    let size_bytes = size_of_image(&selection, request.size_bytes)?;
    let (data_bytes, lost, lost_file) =
        write(&selection.view, request, size_bytes).map_err(RescueError::of_file("write", request.file))?;
    let (volume, mut warnings) = (selection.volume, selection.warnings());
    if volume.label.is_none() && request.size_bytes.is_none() {
        let message = format!(
            "the pool does not record the volume's size, so the image ends after its last data, at {}. A file system may \
             need the original size: export with --size, or enlarge the image",
            show_size(size_bytes)
        );
        warnings.push(Warning::note("size-estimated", message));
    }
    let has_peer = || {
        survey
            .pools
            .iter()
            .flat_map(|pool| &pool.volumes)
            .any(|other| !std::ptr::eq(other, volume) && other.is_replica_of(volume))
    };
    if volume.is_replica && selection.snapshot.is_none() && !has_peer() {
        let message =
            "the volume was mirrored. If the other node ran alone afterwards, its disks have newer data";
        warnings.push(Warning::note("replica-not-compared", message));
    }
    let unused = survey.other_disks.iter().filter(|disk| disk.may_be_of_a_pool());
    warnings.extend(
        unused
            .map(|disk| Warning::note("disk-unused", format!("{} is not used: {}", disk.path, disk.reason))),
    );
    Ok(ExportReport {
        outcome: lost.outcome().max(Outcome::of_warnings(&warnings)),
        pool: selection.pool.record.pool.to_string(),
        volume: volume.name(),
        snapshot: selection.snapshot.map(|snapshot| snapshot.name),
        file: request.file.display().to_string(),
        format: request.format,
        size_bytes,
        sector_bytes: volume.label.as_ref().map(|label| label.sector.bytes()),
        data_bytes,
        lost,
        lost_file: lost_file.map(|path| path.display().to_string()),
        warnings,
    })
}

fn size_of_image(
    Selection { view, volume, .. }: &Selection<'_>,
    wanted: Option<u64>,
) -> Result<u64, RescueError> {
    let Some(wanted) = wanted else {
        return view.size_bytes().ok_or_else(|| RescueError::SizeUnknown(volume.name()));
    };
    // Where a damaged map hides the end of the data, the label is the only bound.
    let min_bytes = view.data_end(0).or_else(|| view.size_bytes()).unwrap_or(0).max(BLOCK_SIZE as u64);
    match (min_bytes..=MAX_VOLUME_BYTES).contains(&wanted) && wanted.is_multiple_of(BLOCK_SIZE as u64) {
        true => Ok(wanted),
        false => Err(RescueError::InvalidSize { min_bytes }),
    }
}

/// Returns the bytes of data written, the losses, and the file that lists them.
fn write(
    view: &View<'_>,
    request: &ExportRequest<'_>,
    size_bytes: u64,
) -> io::Result<(u64, Losses, Option<PathBuf>)> {
    let (mut total_bytes, mut clusters) =
        (0, (request.format == Format::Qcow2).then(|| Clusters::none(size_bytes)));
    for extent in view.extents(size_bytes) {
        let Extent::Mapped(blocks) = extent else { continue };
        let range = bytes_of(&blocks);
        total_bytes += range.length;
        clusters.iter_mut().for_each(|clusters| clusters.add(range.offset, range.length));
    }
    let mut output = Output::create(request.file, size_bytes, clusters)?;
    let (mut progress, mut lost, mut data_bytes) =
        (Progress::new("exporting:", total_bytes), Losses::default(), 0);
    for piece in view.pieces(size_bytes) {
        let moved_bytes = match piece {
            Piece::Data { offset, bytes } => output.put(offset, &bytes).map(|()| bytes.len() as u64)?,
            Piece::Lost(range) => {
                lost.add(range).map_or(Ok(()), |closed| output.list_lost(closed)).map(|()| 0)?
            }
        };
        data_bytes += moved_bytes;
        progress.at(total_bytes.min(data_bytes + lost.bytes), moved_bytes);
    }
    lost.close().map_or(Ok(()), |last| output.list_lost(last))?;
    let lost_file = output.finish()?;
    Ok((progress.done(), lost, lost_file))
}
