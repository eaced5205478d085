//! `gemel volume import`.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use super::blocks::BLOCK_BYTES;
use super::changes::Change;
use super::identity::Identity;
use super::pieces::RETRY_DELAY;
use super::progress::Progress;
use super::resume::{self, Skipper};
use super::source::{Source, SourceOptions};
use super::unpack;
use super::{ImageFormat, base, local};
use crate::args::{Sector, sector, size};
use crate::client::Client;
use crate::commands::Output;
use crate::error::{CliError, connection_error};
use gemel_cluster::state::volume::MIN_VOLUME_BYTES;
use gemel_rpc::images::{CLEARS_LATER, FAILOVER_WAIT, OUTLASTS_CLIENT, OUTLASTS_NODE};

use gemel_rpc::management::{
    CreateVolumeRequest, DeleteVolumeRequest, GetJobRequest, GetVolumeRequest, Volume, WriteVolumeRequest,
};
use gemel_rpc::size::show as show_size;
use gemel_service::{now_ms, terminal};

/// `gemel volume import`
#[derive(Debug, Args)]
pub struct ImportArguments {
    /// Image file or device, optionally compressed with gzip, xz, zstd or bzip2; '-' for standard input.
    file: PathBuf,
    /// Volume name. If the volume does not exist, it is created with the size of the image.
    volume: String,
    /// Image format (default: from the file extension). Without either, the input must be a raw image or gemel's own
    /// qcow2. `raw` imports the bytes unchanged, after unpacking a file whose name says that it is compressed.
    #[arg(long)]
    format: Option<ImageFormat>,
    /// Size of the disk in a raw image, which must have exactly this length (default: the size of an existing volume).
    /// Implies --format raw.
    #[arg(long, value_parser = size, conflicts_with = "incremental")]
    size: Option<u64>,
    /// Disk to import from an OVA that has several: its file name or its ID.
    #[arg(long, value_name = "NAME")]
    disk: Option<String>,
    /// Apply an incremental export (from `gemel volume export --since`) to a volume that contains its base.
    #[arg(long, requires = "confirm")]
    incremental: bool,
    /// Do not verify that the volume, or the image's backing files, match the base of an increment.
    #[arg(long)]
    no_base_check: bool,
    /// Overwrite the volume directly, without keeping the old contents until the import completes. This needs less
    /// space, but a failure leaves the volume partly written.
    #[arg(long, requires = "confirm")]
    in_place: bool,
    /// Repeat the volume name to confirm overwriting an existing volume.
    #[arg(long, value_name = "VOLUME")]
    confirm: Option<String>,
    /// Sector size of a new volume, as for `gemel volume create` (default: the image's if it is known, otherwise 512).
    /// With an existing volume, accepts an image that was written for another sector size.
    #[arg(long, value_parser = sector)]
    sector: Option<Sector>,
    /// Create a new volume on the connected node only, without a mirror.
    #[arg(long)]
    local: bool,
    /// Initial primary node of a new volume.
    #[arg(long, value_name = "NODE")]
    primary: Option<String>,
    /// Whether a new volume is compressed (default: as `gemel cluster set --compress` says).
    #[arg(long, ignore_case = true, value_parser = ["on", "off"])]
    compress: Option<String>,
    /// Continue an interrupted import of a full image. If this one is interrupted, keep its data for an hour
    /// instead of undoing it.
    #[arg(long, conflicts_with_all = ["incremental", "in_place"])]
    resume: bool,
}

/// What the attempts of one command share.
#[derive(Default)]
struct Attempts {
    /// The volume that the last attempt was for. Another may have taken its name while the command was suspended or cut off.
    volume_id: Option<u32>,
    has_created_volume: bool,
    /// Whether a node has recorded the import.
    has_begun: bool,
    interruptions: u32,
    /// When the last stream broke, if another attempt can continue it.
    interrupted_at: Option<Instant>,
    /// When a node last answered or was tried. Only the wall clock runs while the machine sleeps.
    contact_ms: Option<u64>,
    /// Whether the last stream was silent for so long that the import may have been undone, and its volume used again.
    was_silent: bool,
}

impl Attempts {
    fn note_contact(&mut self, now_ms: u64) {
        let last_ms = self.contact_ms.replace(now_ms).unwrap_or(now_ms);
        self.was_silent |= Duration::from_millis(now_ms.saturating_sub(last_ms)) > FAILOVER_WAIT;
    }

    fn note_failure(&mut self, status: &tonic::Status) {
        let is_passing = matches!(status.code(), Code::Aborted | Code::Unavailable | Code::Unknown);
        if (is_passing || connection_error(status).is_some()) && self.interruptions < MAX_INTERRUPTIONS {
            terminal::notice("the import was interrupted: reconnecting");
            (self.interruptions, self.interrupted_at) = (self.interruptions + 1, Some(Instant::now()));
        }
    }
}

/// The result of an import.
#[derive(Serialize)]
struct Imported {
    volume: String,
    file: String,
    format: &'static str,
    size_bytes: u64,
    sector_bytes: u32,
    data_bytes: u64,
}

/// Runs `gemel volume import`.
pub async fn import(client: &mut Client, output: Output, arguments: ImportArguments) -> Result<(), CliError> {
    let mut attempts = Attempts::default();
    let done = loop {
        match attempt(client, output, &arguments, &mut attempts).await {
            Err(CliError::Refused(_) | CliError::Unreachable(_))
                if attempts.interrupted_at.is_some_and(|at| at.elapsed() < FAILOVER_WAIT) =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            done => break done,
        }
    };
    let is_left_to_node = attempts.was_silent || arguments.resume && attempts.has_begun;
    if done.is_err() && attempts.has_created_volume && !is_left_to_node {
        // The node has already deleted it, unless the import never started there or still waits.
        let found = client.get_volume(GetVolumeRequest { name: arguments.volume.clone() }).await;
        if found.is_ok_and(|found| Some(found.get_ref().id) == attempts.volume_id) {
            let request = DeleteVolumeRequest { name: arguments.volume, purge: true, ..Default::default() };
            let _ = client.delete_volume(request).await;
        }
    }
    let done = done?;
    let sector_bytes = done.sector_bytes;
    output.one(&done, |done| {
        let sectors =
            if sector_bytes == 512 { String::new() } else { format!(", {sector_bytes}-byte sectors") };
        format!(
            "imported {} to {}: {} of data{sectors}\n",
            done.file,
            done.volume,
            show_size(done.data_bytes)
        )
    })
}

/// Opens the image, and imports it over one stream.
async fn attempt(
    client: &mut Client,
    output: Output,
    arguments: &ImportArguments,
    attempts: &mut Attempts,
) -> Result<Imported, CliError> {
    let volume = &arguments.volume;
    let may_overwrite = arguments.confirm.as_ref() == Some(volume) || attempts.has_created_volume;
    let resumes = arguments.resume || attempts.interruptions > 0;
    let existing = match client.get_volume(GetVolumeRequest { name: volume.clone() }).await {
        Ok(_) if !may_overwrite && !resumes => {
            return Err(CliError::Usage(format!(
                "volume {volume} already exists: to overwrite it, add --confirm {volume}"
            )));
        }
        Ok(known) if attempts.volume_id.is_some_and(|id| id != known.get_ref().id) => {
            attempts.interrupted_at = None;
            return Err(CliError::Refused(format!(
                "the import has ended, because another volume now has the name {volume}; that volume is unchanged"
            )));
        }
        Ok(known) => Some(known.into_inner()),
        Err(status) if status.code() == Code::NotFound && !arguments.incremental => None,
        Err(status) => return Err(status.into()),
    };
    attempts.note_contact(now_ms());
    if attempts.was_silent {
        let job = client.get_job(GetJobRequest { name: format!("import:{volume}"), id: String::new() }).await;
        if !job.is_ok_and(|job| job.get_ref().phase == "copying") {
            return Err(CliError::Refused(format!(
                "the import was cut off for too long to go on: check volume {volume}, and run the command again"
            )));
        }
    }
    // The volume that was created for a file says nothing about that file's length.
    let is_for_file = arguments.is_rereadable() && (attempts.has_created_volume || !may_overwrite);
    let mut source =
        arguments.open(existing.as_ref().filter(|_| !is_for_file).map(|known| known.size_bytes))?;
    // After an interruption, the node does not wait long enough for this.
    if attempts.interruptions == 0 {
        source.check_chain().map_err(local("import", &arguments.file))?;
    }
    if resumes && source.is_increment {
        return Err(CliError::usage("the import of an incremental image cannot be resumed"));
    }
    if !resumes && !arguments.in_place {
        let only = match &existing {
            Some(known) => (known.mirrored == Some(false)).then_some(known.primary.clone()),
            None => arguments.primary.clone().filter(|_| arguments.local),
        };
        crate::impact::warn_of_import(client, output, &arguments.file, only).await?;
    }
    let (format, is_new_volume) = (source.format.name(), existing.is_none());
    let target = match existing {
        Some(known) => check_fit(arguments, &source, &known).map(|()| known)?,
        None => create(client, arguments, &source).await?,
    };
    let Volume { id, size_bytes, sector_bytes, .. } = target;
    attempts.volume_id = Some(id);
    attempts.has_created_volume |= is_new_volume;
    if let Some(Sector { bytes, .. }) = source.sector.filter(|sector| sector.bytes != sector_bytes) {
        terminal::notice(&format!(
            "warning: the image was written for {bytes}-byte sectors, but volume {volume} has {sector_bytes}-byte \
             sectors: hosts may not find its partitions"
        ));
    }
    let is_resumable = !source.is_increment && !arguments.in_place;
    let first = WriteVolumeRequest {
        volume: volume.clone(),
        clear: !source.is_increment && !is_new_volume,
        atomic: is_new_volume || !arguments.in_place,
        is_new_volume: is_new_volume || !may_overwrite,
        offset: match is_resumable {
            true if arguments.resume => OUTLASTS_CLIENT,
            true if arguments.is_rereadable() => OUTLASTS_NODE,
            _ => 0,
        },
        zeros: if resumes && !is_new_volume { CLEARS_LATER } else { 0 },
        commit: true,
        ..WriteVolumeRequest::default()
    };
    let data_bytes = send(client, arguments, attempts, first, source, target).await?;
    let file = arguments.file.display().to_string();
    Ok(Imported { volume: volume.clone(), file, format, size_bytes, sector_bytes, data_bytes })
}

impl ImportArguments {
    fn is_rereadable(&self) -> bool {
        self.file.as_os_str() != "-" && self.file.is_file()
    }

    fn open(&self, volume_bytes: Option<u64>) -> Result<Source, CliError> {
        let wanted = SourceOptions {
            format: self.format.or(self.size.map(|_| ImageFormat::Raw)),
            skips_base_check: self.no_base_check,
            raw_bytes: self.size,
            is_increment: self.incremental,
            disk: self.disk.as_deref(),
            volume_bytes,
        };
        Source::open(&self.file, wanted).map_err(local("import", &self.file))
    }
}

/// Rejects an image that is too large for the volume or has another sector size.
fn check_fit(
    arguments: &ImportArguments,
    source: &Source,
    &Volume { size_bytes, sector_bytes, .. }: &Volume,
) -> Result<(), CliError> {
    let volume = &arguments.volume;
    let wanted = source.size_bytes().unwrap_or(0);
    if wanted > size_bytes {
        return Err(CliError::Usage(format!(
            "the image is {}, but volume {volume} is only {}: resize it first (gemel volume resize {volume} --size {wanted})",
            show_size(wanted),
            show_size(size_bytes)
        )));
    }
    let is_accepted =
        source.is_increment || arguments.sector.is_some_and(|given| given.bytes == sector_bytes);
    if let Some(Sector { bytes, .. }) =
        source.sector.filter(|sector| sector.bytes != sector_bytes && !is_accepted)
    {
        return Err(CliError::Usage(format!(
            "the image was written for {bytes}-byte sectors, but volume {volume} has {sector_bytes}-byte sectors, so \
             hosts would not find its partitions: import it into a new volume, or add --sector {sector_bytes}"
        )));
    }
    if let Some(Sector { bytes, .. }) = arguments.sector.filter(|given| given.bytes != sector_bytes) {
        terminal::notice(&format!(
            "warning: --sector {bytes} is ignored, because volume {volume} exists with {sector_bytes}-byte sectors"
        ));
    }
    Ok(())
}

/// Creates the volume for the image.
async fn create(
    client: &mut Client,
    arguments: &ImportArguments,
    source: &Source,
) -> Result<Volume, CliError> {
    let volume = &arguments.volume;
    let size_bytes = match source.size_bytes() {
        _ if source.is_increment => {
            return Err(CliError::Usage(format!(
                "{} is an incremental image: import its base into {volume} first",
                arguments.file.display()
            )));
        }
        Some(size_bytes) => size_bytes,
        None if arguments.file.is_file() => {
            let measured = arguments.open(None)?.read(Progress::new("measuring:", 0), &mut |_| Ok(()));
            measured.map_err(local("import", &arguments.file))?.0.next_multiple_of(BLOCK_BYTES)
        }
        None => {
            return Err(CliError::usage(
                "the size of a raw stream is unknown: give the size of its disk with --size",
            ));
        }
    };
    let sector = arguments.sector.or(source.sector).unwrap_or(Sector::logical(512));
    let request = CreateVolumeRequest {
        name: volume.clone(),
        size_bytes: size_bytes.max(MIN_VOLUME_BYTES),
        sector_bytes: sector.bytes,
        physical_sector_bytes: sector.physical_bytes,
        local: arguments.local,
        primary: arguments.primary.clone().unwrap_or_default(),
        compress: crate::volume::compression(arguments.compress.as_deref()),
        ..CreateVolumeRequest::default()
    };
    Ok(client.create_volume(request).await?.into_inner())
}

/// Sends the source's data, and commits if all of it could be read. Returns the bytes of data.
async fn send(
    client: &mut Client,
    arguments: &ImportArguments,
    attempts: &mut Attempts,
    first: WriteVolumeRequest,
    source: Source,
    target: Volume,
) -> Result<u64, CliError> {
    let (volume, file, size_bytes) = (arguments.volume.as_str(), arguments.file.as_path(), target.size_bytes);
    let base = (source.is_increment && !arguments.no_base_check).then(|| source.base_digest());
    let base = base.transpose().map_err(local("import", file))?;
    let intent = client.intent.clone().unwrap_or_default();
    if intent.is_dry_run {
        if let Some(base) = base {
            base::check(client, (&target, source.size_bytes().unwrap_or(0)), (file, base)).await?;
        }
        let plan = client.plan_call(intent.plan_call("write_volume", &first)).await?;
        return Err(CliError::Planned(Some(Box::new(plan.into_inner()))));
    }
    let (compares, may_retry) = (first.zeros == CLEARS_LATER, first.offset != 0 && arguments.is_rereadable());
    // Unpacking and checking the image may have taken hours.
    Identity::new(&target.wwid, &[]).confirm(client, volume).await?;
    let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
    let mut requests = tonic::Request::new(tokio_stream::once(first).chain(ReceiverStream::new(receiver)));
    intent.attach(&mut requests);
    let mut answers = client.write_volume(requests).await?.into_inner();
    (attempts.has_begun, attempts.interrupted_at) = (true, None);
    (attempts.contact_ms, attempts.was_silent) = (Some(now_ms()), false);
    // The check can take long, so it runs once the import has locked out hosts and other imports.
    if let Some(base) = base
        && let Err(error) =
            base::check(client, (&target, source.size_bytes().unwrap_or(0)), (file, base)).await
    {
        drop(sender);
        // The node answers once it has released the volume.
        let _ = answers.message().await;
        return Err(error);
    }
    let (result_sender, mut result) = oneshot::channel();
    let (runtime, reader) = (tokio::runtime::Handle::current(), client.clone());
    // Not joined, because it may block on a pipe forever.
    std::thread::spawn(move || {
        let put =
            |message| sender.blocking_send(message).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
        let digest_of = |bytes: Range<u64>| runtime.block_on(resume::digest(&reader, &target, bytes));
        // The result is sent before the stream ends, and thus before the node's final response.
        let _ = result_sender.send(read(source, size_bytes, Skipper::new(compares, &digest_of, &put)));
    });
    let answered = async {
        let mut through = 0;
        while let Some(answer) = answers.message().await? {
            through = answer.through;
            attempts.note_contact(now_ms());
        }
        Ok::<_, tonic::Status>(through)
    };
    match (answered.await, result.try_recv()) {
        (_, Ok(Err(error))) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(local("import", &arguments.file)(error))
        }
        (Err(status), _) => {
            if may_retry {
                attempts.note_failure(&status);
            }
            Err(status.into())
        }
        (Ok(through), Ok(Ok(data_bytes))) if through == size_bytes => Ok(data_bytes),
        (Ok(_), _) => {
            Err(CliError::Unreachable("the node did not confirm the import: run it again".to_owned()))
        }
    }
}

/// Sends and commits. Returns the bytes of data.
fn read(source: Source, size_bytes: u64, mut skipper: Skipper<'_>) -> io::Result<u64> {
    let mut put = |piece| skipper.put(piece);
    let (end, data_bytes) =
        source.read(Progress::new("importing:", size_bytes), &mut |change| match change {
            Change::Data(offset, data) => {
                unpack::check_fit(offset + data.len() as u64, Some(size_bytes))?;
                put(WriteVolumeRequest { offset, data, ..WriteVolumeRequest::default() })
            }
            Change::Zeros(offset, zeros) => {
                put(WriteVolumeRequest { offset, zeros, ..WriteVolumeRequest::default() })
            }
        })?;
    unpack::check_fit(end, Some(size_bytes))?;
    put(WriteVolumeRequest { offset: size_bytes, commit: true, ..WriteVolumeRequest::default() })?;
    Ok(data_bytes)
}

const MAX_INTERRUPTIONS: u32 = 10;
const PIECES_AHEAD: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_that_were_queued_do_not_hide_a_long_silence() {
        let mut attempts = Attempts::default();
        let seen = [1000, 1050, 1100, 9000, 9001].map(|seconds| {
            attempts.note_contact(seconds * 1000);
            attempts.was_silent
        });
        assert_eq!(seen, [false, false, false, true, true]);
    }
}
