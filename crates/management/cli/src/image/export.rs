//! `gemel volume export` and `gemel snapshot diff`.

use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use super::changes::ChangeWriter;
use super::format::{self, Compression, Promise, Signature};
use super::identity::Identity;
use super::interruption::Interruption;
use super::pieces::Pieces;
use super::progress::Progress;
use super::salvage::{Salvage, merged};
use super::sink::Sink;
use super::temporary::TemporarySnapshot;
use super::{DiffArguments, ImageFormat, base, local, qcow2};
use crate::args::Sector;
use crate::client::Client;
use crate::commands::Output;
use crate::error::CliError;
use gemel_image::BaseDigest;
use gemel_image::qcow2::{Backing, CLUSTER_BYTES, Clusters, Layout};
use gemel_rpc::images::is_temporary_name;
use gemel_rpc::management::{GetVolumeRequest, ReadVolumeRequest, VolumePiece};
use gemel_rpc::size::show as show_size;
use gemel_service::terminal;

/// `gemel volume export`
#[derive(Clone, Debug, Args)]
pub struct ExportArguments {
    /// Volume or snapshot to export. A volume is exported from a temporary snapshot.
    #[arg(value_name = "VOLUME[@SNAPSHOT]")]
    source: String,
    /// Output file, or '-' for standard output. A name ending in .gz, .xz, .zst or .bz2 is compressed. Only its owner
    /// can read the file.
    file: PathBuf,
    /// Image format (default: from the file extension, otherwise raw). `raw` writes plain bytes whatever the file name.
    #[arg(long)]
    format: Option<ImageFormat>,
    /// Export only the changes since this older snapshot: as a qcow2 overlay, or with the raw format as a change stream
    /// for `gemel volume import --incremental`.
    #[arg(long, value_name = "SNAPSHOT")]
    since: Option<String>,
    /// Name of the backing file, which contains the older snapshot (default: VOLUME@SNAPSHOT.qcow2).
    #[arg(long, value_name = "FILE", requires = "since")]
    backing: Option<String>,
    /// Record the backing file's format as raw instead of qcow2.
    #[arg(long, requires = "backing")]
    backing_raw: bool,
    /// Do not record a checksum of the --since snapshot. The export is faster, but its import needs --no-base-check too.
    #[arg(long, requires = "since")]
    no_base_check: bool,
    /// Go on past unreadable data. The image has zeros there, and the ranges are listed.
    #[arg(long, conflicts_with = "since")]
    skip_unreadable: bool,
    /// Take the temporary snapshot without running the node's pre-snapshot and post-snapshot commands.
    #[arg(long)]
    crash_consistent: bool,
    /// Overwrite an existing file.
    #[arg(long)]
    force: bool,
}

/// The result of an export.
#[derive(Serialize)]
struct Exported {
    volume: String,
    snapshot: String,
    since: Option<String>,
    file: String,
    format: &'static str,
    size_bytes: u64,
    sector_bytes: u32,
    data_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable: Option<Vec<UnreadableRange>>,
}

#[derive(Serialize)]
struct UnreadableRange {
    offset: u64,
    length: u64,
}

/// The bytes of data in an image, and the ranges that were skipped.
type Written = (u64, Vec<Range<u64>>);

/// Runs `gemel volume export`.
pub async fn export(client: &mut Client, output: Output, arguments: ExportArguments) -> Result<(), CliError> {
    let (volume, snapshot) = match arguments.source.split_once('@') {
        Some((volume, name)) if !name.is_empty() => (volume.to_owned(), Some(name.to_owned())),
        Some(_) => return Err(CliError::usage("specify a snapshot as VOLUME@NAME")),
        None => (arguments.source.clone(), None),
    };
    let found = client.get_volume(GetVolumeRequest { name: volume.clone() }).await?.into_inner();
    let size_bytes = found.size_bytes;
    let sector = Sector { bytes: found.sector_bytes, physical_bytes: found.physical_sector_bytes };
    // A replica shows its last recovery point.
    let snapshot = snapshot
        .or(found.replication.map(|replication| replication.snapshot).filter(|shown| !shown.is_empty()));
    let (format, compression) = arguments.checked_format()?;
    if format == ImageFormat::Qcow2 && arguments.replaces_backing(&volume) {
        return Err(CliError::usage("the increment would replace its own backing file: choose another name"));
    }
    let device_bytes = if arguments.since.is_some() && format == ImageFormat::Raw { 0 } else { size_bytes };
    let is_on_stdout = is_standard_output(&arguments.file);
    let sink = Sink::open(&arguments.file, (format, compression), device_bytes);
    let sink = sink.map_err(local("create", &arguments.file))?;
    let (temporary, snapshot) = match snapshot {
        Some(snapshot) => (None, snapshot),
        None => {
            let temporary = TemporarySnapshot::new(client, &volume, &found.wwid, arguments.crash_consistent);
            let name = temporary.name.clone();
            (Some(temporary), name)
        }
    };
    let (file, may_skip) = (arguments.file.clone(), arguments.skip_unreadable);
    let source = Source {
        client: client.clone(),
        volume,
        identity: Identity::new(&found.wwid, &[&snapshot, arguments.since.as_deref().unwrap_or_default()]),
        snapshot,
        size_bytes,
        sector,
        file,
        may_skip,
    };
    let (data_bytes, unreadable) =
        source.clone().write_and_clean_up(temporary, (sink, format), arguments.clone()).await?;
    let unreadable = Vec::from_iter(
        unreadable
            .into_iter()
            .map(|bytes| UnreadableRange { offset: bytes.start, length: bytes.end - bytes.start }),
    );
    for UnreadableRange { offset, length } in &unreadable {
        terminal::notice(&format!(
            "warning: {length} bytes at offset {offset} are unreadable, and are zeros in the image"
        ));
    }
    if format != ImageFormat::Qcow2 && arguments.since.is_none() && sector != Sector::logical(512) {
        let name = if sector.bytes == 512 { "512n" } else { "4096" };
        terminal::notice(&format!(
            "warning: the image does not record the volume's sector size: import it with --sector {name}"
        ));
    }
    if is_on_stdout {
        return Ok(());
    }
    let Source { volume, snapshot, size_bytes, .. } = source;
    let made = Exported {
        volume,
        snapshot,
        since: arguments.since,
        file: arguments.file.display().to_string(),
        format: format.name(),
        size_bytes,
        sector_bytes: sector.bytes,
        data_bytes,
        unreadable: may_skip.then_some(unreadable),
    };
    output.one(&made, |made| {
        format!(
            "exported {}@{} to {}: {} of data\n",
            made.volume,
            made.snapshot,
            made.file,
            show_size(made.data_bytes)
        )
    })
}

/// Whether the image goes to standard output under any name, such as `/dev/stdout`. A summary would become part of it.
fn is_standard_output(path: &Path) -> bool {
    let both = rustix::fs::stat(path).ok().zip(rustix::fs::fstat(io::stdout()).ok());
    path == Path::new("-")
        || both.is_some_and(|(file, out)| (file.st_dev, file.st_ino) == (out.st_dev, out.st_ino))
}

impl ExportArguments {
    fn checked_format(&self) -> Result<(ImageFormat, Option<Compression>), CliError> {
        let (named, compression) = format::by_name(&self.file);
        let format = self.format.or(named).unwrap_or(ImageFormat::Raw);
        let refusal = if format == ImageFormat::Ova {
            "an OVA describes a whole machine, and cannot be exported: use vmdk for its disk".to_owned()
        } else if self.since.is_some() && !matches!(format, ImageFormat::Raw | ImageFormat::Qcow2) {
            "an incremental export must be qcow2, or a change stream (--format raw)".to_owned()
        } else if self.backing.as_ref().is_some_and(|name| name.is_empty() || name.len() > MAX_NAME) {
            format!("the backing file name must be 1 to {MAX_NAME} bytes long")
        } else if !self.force && self.file != Path::new("-") && self.file.symlink_metadata().is_ok() {
            format!(
                "{} already exists: choose another name, or overwrite it with --force",
                self.file.display()
            )
        } else {
            return Ok((format, compression.filter(|_| self.format != Some(ImageFormat::Raw))));
        };
        Err(CliError::Usage(refusal))
    }

    /// Whether the default format gives a file that an import takes for the image which the volume holds.
    fn would_mislead(&self, head: &[u8], size_bytes: u64) -> bool {
        let redirected = Path::new("/dev/stdout").canonicalize().ok().filter(|_| self.file == Path::new("-"));
        let promise = Promise::of(redirected.as_ref().unwrap_or(&self.file));
        match format::signature(head) {
            _ if self.format.is_some() => false,
            Signature::Image(ImageFormat::Raw) => false,
            _ if promise.extension.is_some() || promise.is_compressed && redirected.is_some() => true,
            _ => !promise.is_raw && qcow2::recorded_length(head) == Some(size_bytes),
        }
    }

    fn backing_name(&self, volume: &str, since: &str) -> String {
        self.backing.clone().unwrap_or_else(|| format!("{volume}@{since}.qcow2"))
    }

    /// The name of a backing file is relative to its overlay.
    fn replaces_backing(&self, volume: &str) -> bool {
        let Some((since, own)) = self.since.as_ref().zip(self.file.canonicalize().ok()) else { return false };
        let backing = self.file.with_file_name(self.backing_name(volume, since));
        backing.canonicalize().is_ok_and(|backing| backing == own)
    }
}

/// Runs `gemel snapshot diff`.
pub async fn diff(
    client: &mut Client,
    output: Output,
    DiffArguments { older, newer }: DiffArguments,
) -> Result<(), CliError> {
    if newer.as_ref().is_some_and(|newer| newer.volume != older.volume) {
        return Err(CliError::usage("both snapshots must belong to the same volume"));
    }
    let wwid = client.get_volume(GetVolumeRequest { name: older.volume.clone() }).await?.into_inner().wwid;
    let request = ReadVolumeRequest {
        volume: older.volume,
        snapshot: newer.map(|newer| newer.name).unwrap_or_default(),
        since: older.name,
        ranges_only: true,
        ..ReadVolumeRequest::default()
    };
    let mut pieces =
        Pieces::new(client, &Identity::new(&wwid, &[&request.snapshot, &request.since]), request);
    while let Some(piece) = pieces.next().await? {
        output.one(&piece, |piece| {
            let kind = if piece.mapped { "data" } else { "zeros" };
            format!("{:>16} {:>14} {kind}\n", piece.offset, piece.length)
        })?;
    }
    Ok(())
}

/// The snapshot being exported.
#[derive(Clone)]
struct Source {
    client: Client,
    volume: String,
    identity: Identity,
    snapshot: String,
    size_bytes: u64,
    sector: Sector,
    file: PathBuf,
    may_skip: bool,
}

impl Source {
    /// Runs [`Self::write`], and leaves neither the temporary snapshot nor a partial file after a failure or a signal.
    async fn write_and_clean_up(
        self,
        temporary: Option<TemporarySnapshot>,
        (sink, format): (Sink, ImageFormat),
        arguments: ExportArguments,
    ) -> Result<Written, CliError> {
        let (interruption, staging) = (Interruption::catch(), sink.staging_directory());
        let writing =
            interruption.clone().run_blocking(async move || self.write(sink, format, &arguments).await);
        let written = match temporary {
            Some(temporary) => interruption.limit(CLEANUP_TIMEOUT, temporary.around(writing)).await,
            None => writing.await,
        };
        if let Some(staging) = staging.filter(|_| written.is_err()) {
            // It is gone already, unless the writer is blocked.
            let _ = std::fs::remove_dir_all(staging);
        }
        written
    }

    /// The digest of the snapshot `since`.
    async fn base(&self, since: &str) -> Result<BaseDigest, CliError> {
        let digest =
            |snapshot| base::digest(&self.client, &self.identity, (&self.volume, snapshot), self.size_bytes);
        let base = digest(since).await?;
        if !is_temporary_name(&self.snapshot) {
            // The node derives the next increment's base from this one's, which may be deleted by then.
            let _ = digest(&self.snapshot).await;
        }
        Ok(base)
    }

    /// Writes the image.
    async fn write(
        &self,
        mut sink: Sink,
        format: ImageFormat,
        arguments: &ExportArguments,
    ) -> Result<Written, CliError> {
        let since = arguments.since.as_deref().unwrap_or_default();
        let base = match since.is_empty() || arguments.no_base_check {
            true => None,
            false => Some(self.base(since).await?),
        };
        let written = match format {
            ImageFormat::Qcow2 => {
                let backing = (!since.is_empty()).then(|| self.backing(since, base, arguments));
                self.write_qcow2(&mut sink, since, backing).await?
            }
            _ if since.is_empty() => self.write_disk(&mut sink, format, arguments).await?,
            _ => (self.write_changes(&mut sink, since, base).await?, Vec::new()),
        };
        sink.finish().map_err(|error| self.failed(error))?;
        Ok(written)
    }

    async fn write_disk(
        &self,
        sink: &mut Sink,
        format: ImageFormat,
        arguments: &ExportArguments,
    ) -> Result<Written, CliError> {
        let mut progress = Progress::new("exporting:", self.size_bytes);
        let mut pieces = self.pieces("", 4096, false);
        while let Some(piece) = pieces.next().await? {
            let is_raw_head = format == ImageFormat::Raw && piece.offset == 0;
            if is_raw_head && arguments.would_mislead(&piece.data, self.size_bytes) {
                return Err(CliError::usage(
                    "the volume holds an image, and an import would take this raw export for that image: add --format qcow2",
                ));
            }
            sink.put_at(piece.offset, &piece.data).map_err(|error| self.failed(error))?;
            progress.at(piece.offset, piece.length);
        }
        sink.end_at(self.size_bytes).map_err(|error| self.failed(error))?;
        Ok((progress.done(), pieces.unreadable))
    }

    async fn write_changes(
        &self,
        sink: &mut Sink,
        since: &str,
        base: Option<BaseDigest>,
    ) -> Result<u64, CliError> {
        let failed = |error| self.failed(error);
        let mut progress = Progress::new("exporting:", self.size_bytes);
        let mut writer = ChangeWriter::new(BufWriter::new(sink), self.size_bytes, base).map_err(failed)?;
        let mut pieces = self.pieces(since, 4096, false);
        while let Some(VolumePiece { offset, length, mapped, data, .. }) = pieces.next().await? {
            let written = if mapped { writer.data(offset, &data) } else { writer.zeros(offset, length) };
            written.map_err(failed)?;
            progress.at(offset, data.len() as u64);
        }
        writer.finish().map_err(failed)?;
        Ok(progress.done())
    }

    async fn write_qcow2(
        &self,
        sink: &mut Sink,
        since: &str,
        backing: Option<Backing>,
    ) -> Result<Written, CliError> {
        let failed = |error| self.failed(error);
        let (mut mapped, mut zeros) = (Clusters::none(self.size_bytes), Clusters::none(self.size_bytes));
        let mut ranges = self.pieces(since, CLUSTER_BYTES, true);
        while let Some(piece) = ranges.next().await? {
            let set = if piece.mapped { &mut mapped } else { &mut zeros };
            set.add(piece.offset, piece.length);
        }
        let layout = Layout::new(self.size_bytes, mapped, zeros, backing)
            .with_sector_sizes(self.sector.bytes, self.sector.physical_bytes);
        let mut writer = BufWriter::with_capacity(1 << 20, sink);
        layout.write_tables(&mut writer).map_err(failed)?;
        let mut progress = Progress::new("exporting:", self.size_bytes);
        let mut pieces = self.pieces(since, CLUSTER_BYTES, false);
        // The cluster whose data comes next.
        let mut next = layout.mapped().next(0);
        while let Some(piece) = pieces.next().await? {
            if !piece.mapped {
                continue;
            }
            for (cluster, data) in
                (piece.offset / CLUSTER_BYTES..).zip(piece.data.chunks(CLUSTER_BYTES as usize))
            {
                // A hole that the node no longer reports as a change: read the cluster's current contents.
                while let Some(missing) = next.filter(|next| *next < cluster) {
                    writer.write_all(&self.cluster(missing).await?).map_err(failed)?;
                    next = layout.mapped().next(missing + 1);
                }
                // The first pass has skipped it, and lists it.
                if next != Some(cluster) && self.may_skip {
                    continue;
                }
                if next != Some(cluster) {
                    return Err(CliError::Local(format!(
                        "the contents of {}@{} changed during the export: try again",
                        self.volume, self.snapshot
                    )));
                }
                writer.write_all(data).map_err(failed)?;
                writer.write_all(&vec![0; CLUSTER_BYTES as usize - data.len()]).map_err(failed)?;
                next = layout.mapped().next(cluster + 1);
            }
            progress.at(piece.offset, piece.length);
        }
        while let Some(missing) = next {
            writer.write_all(&self.cluster(missing).await?).map_err(failed)?;
            next = layout.mapped().next(missing + 1);
        }
        writer.flush().map_err(failed)?;
        Ok((progress.done(), merged([ranges.unreadable, pieces.unreadable].concat())))
    }

    /// Reads one cluster of the snapshot.
    async fn cluster(&self, cluster: u64) -> Result<Vec<u8>, CliError> {
        if self.may_skip {
            // Only an unreadable cluster is missing from a whole snapshot.
            return Ok(vec![0; CLUSTER_BYTES as usize]);
        }
        let mut request = self.request("", CLUSTER_BYTES, false);
        (request.from, request.end) = (cluster * CLUSTER_BYTES, (cluster + 1) * CLUSTER_BYTES);
        let mut data = Pieces::new(&self.client, &self.identity, request)
            .next()
            .await?
            .map(|piece| piece.data)
            .unwrap_or_default();
        data.resize(CLUSTER_BYTES as usize, 0);
        Ok(data)
    }

    fn pieces(&self, since: &str, granularity: u64, ranges_only: bool) -> Salvage {
        Salvage::new(
            &self.client,
            &self.identity,
            self.request(since, granularity, ranges_only),
            self.size_bytes,
            self.may_skip,
        )
    }

    fn request(&self, since: &str, granularity: u64, ranges_only: bool) -> ReadVolumeRequest {
        ReadVolumeRequest {
            volume: self.volume.clone(),
            snapshot: self.snapshot.clone(),
            since: since.to_owned(),
            from: 0,
            end: 0,
            granularity: granularity as u32,
            ranges_only,
            digests: false,
        }
    }

    /// The backing file's name and format. QEMU would take a name with a colon for a protocol.
    fn backing(&self, since: &str, digest: Option<BaseDigest>, arguments: &ExportArguments) -> Backing {
        let name = arguments.backing_name(&self.volume, since);
        let name = if name.contains(':') && !name.contains('/') { format!("./{name}") } else { name };
        Backing { name, format: if arguments.backing_raw { "raw" } else { "qcow2" }, digest }
    }

    fn failed(&self, error: io::Error) -> CliError {
        match self.file == Path::new("-") {
            // Not `CliError::Output`, for which a closed pipe counts as success.
            true => {
                CliError::Local(format!("the export is incomplete: cannot write to standard output: {error}"))
            }
            false => local("write", &self.file)(error),
        }
    }
}

/// The limit of the qcow2 format.
const MAX_NAME: usize = 1023;
/// How long an interrupted export tries to delete its snapshot: enough for a failover.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);
