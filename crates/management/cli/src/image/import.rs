//! `gemel volume import`.

use std::io;
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;

use super::blocks::BLOCK_BYTES;
use super::changes::Change;
use super::progress::Progress;
use super::short::{Precaution, UncheckedLength};
use super::source::{Source, SourceOptions};
use super::unpack;
use super::{ImageFormat, base, local};
use crate::args::{Sector, sector};
use crate::commands::Output;
use crate::error::CliError;
use gemel_cluster::state::volume::MIN_VOLUME_BYTES;
use gemel_rpc::images::KEEP_PREVIOUS;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    CreateVolumeRequest, DeleteVolumeRequest, GetVolumeRequest, Volume, WriteVolumeRequest,
};
use gemel_rpc::size::show as show_size;
use gemel_service::terminal;

/// `gemel volume import`
#[derive(Debug, Args)]
pub struct ImportArguments {
    /// Image file or device, optionally compressed with gzip, xz, zstd or bzip2; '-' for standard input.
    file: PathBuf,
    /// Volume name. If the volume does not exist, it is created with the size of the image.
    volume: String,
    /// Expected image format (default: detected from the contents). `raw` imports the bytes unchanged, whatever they
    /// contain.
    #[arg(long)]
    format: Option<ImageFormat>,
    /// Disk to import from an OVA that has several: its file name or its ID.
    #[arg(long, value_name = "NAME")]
    disk: Option<String>,
    /// Apply an incremental export (from `gemel volume export --since`) to a volume that contains its base.
    #[arg(long, requires = "confirm")]
    incremental: bool,
    /// Apply the increment even if the volume does not match its base.
    #[arg(long, requires = "incremental")]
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
pub async fn import(
    client: &mut ManagementClient<Channel>,
    output: Output,
    arguments: ImportArguments,
) -> Result<(), CliError> {
    let volume = &arguments.volume;
    let existing = match client.get_volume(GetVolumeRequest { name: volume.clone() }).await {
        Ok(_) if arguments.confirm.as_ref() != Some(volume) => {
            return Err(CliError::Usage(format!(
                "volume {volume} already exists: to overwrite it, add --confirm {volume}"
            )));
        }
        Ok(known) => Some(known.into_inner()),
        Err(status) if status.code() == Code::NotFound && !arguments.incremental => None,
        Err(status) => return Err(status.into()),
    };
    let source = arguments.open(existing.as_ref().map(|known| known.size_bytes))?;
    let (format, is_new_volume) = (source.format.name(), existing.is_none());
    let Volume { size_bytes, sector_bytes, .. } = match existing {
        Some(known) => check_fit(&arguments, &source, &known).map(|()| known)?,
        None => create(client, &arguments, &source).await?,
    };
    if let Some(Sector { bytes, .. }) = source.sector.filter(|sector| sector.bytes != sector_bytes) {
        terminal::notice(&format!(
            "warning: the image was written for {bytes}-byte sectors, but volume {volume} has {sector_bytes}-byte \
             sectors: hosts may not find its partitions"
        ));
    }
    let first = WriteVolumeRequest {
        volume: volume.clone(),
        clear: !source.is_increment && !is_new_volume,
        atomic: is_new_volume || !arguments.in_place,
        is_new_volume,
        ..WriteVolumeRequest::default()
    };
    let sent = send(client, &arguments, first, source, size_bytes).await;
    if sent.is_err() && is_new_volume {
        // The node has already deleted it, unless the import never started there.
        let _ = client
            .delete_volume(DeleteVolumeRequest {
                name: volume.clone(),
                force: false,
                purge: true,
                ..Default::default()
            })
            .await;
    }
    let file = arguments.file.display().to_string();
    let done =
        Imported { volume: arguments.volume, file, format, size_bytes, sector_bytes, data_bytes: sent? };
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

impl ImportArguments {
    fn open(&self, volume_bytes: Option<u64>) -> Result<Source, CliError> {
        let wanted = SourceOptions {
            format: self.format,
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
    client: &mut ManagementClient<Channel>,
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
            return Err(CliError::Usage(format!(
                "the size of a stream is unknown: create the volume first (gemel volume create {volume} --size …)"
            )));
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
        tier: String::new(),
        ..CreateVolumeRequest::default()
    };
    Ok(client.create_volume(request).await?.into_inner())
}

/// Sends the source's data, and commits if all of it could be read. Returns the bytes of data.
async fn send(
    client: &mut ManagementClient<Channel>,
    arguments: &ImportArguments,
    first: WriteVolumeRequest,
    source: Source,
    size_bytes: u64,
) -> Result<u64, CliError> {
    let (volume, file) = (arguments.volume.as_str(), arguments.file.as_path());
    let base = (source.is_increment && !arguments.no_base_check).then(|| source.base_digest());
    let base = base.transpose().map_err(local("read the backing file of", file))?;
    let precaution = match source.unchecked_length().filter(|_| first.clear) {
        Some(input) => Precaution::of(client, (volume, size_bytes), input).await?,
        None => None,
    };
    // An image that holds all of its partitions is complete.
    let complete_bytes = source.partitions_end.unwrap_or(size_bytes).min(size_bytes);
    let keep_below =
        if precaution.as_ref().is_some_and(|own| own.keeps_previous) { complete_bytes } else { 0 };
    let (sender, receiver) = mpsc::channel(PIECES_AHEAD);
    let requests = tokio_stream::once(first).chain(ReceiverStream::new(receiver));
    let mut answers = client.write_volume(requests).await?.into_inner();
    // The check can take long, so it runs once the import has locked out hosts and other imports.
    if let Some(base) = base
        && let Err(error) =
            base::check(client, (volume, source.size_bytes().unwrap_or(0)), (file, base)).await
    {
        drop(sender);
        // The node answers once it has released the volume.
        let _ = answers.message().await;
        return Err(error);
    }
    let (result_sender, mut result) = oneshot::channel();
    // Not joined, because it may block on a pipe forever.
    std::thread::spawn(move || {
        let put =
            |message| sender.blocking_send(message).map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe));
        // The result is sent before the stream ends, and thus before the node's final response.
        let _ = result_sender.send(read(source, size_bytes, keep_below, &put));
    });
    let answered = async {
        let mut through = 0;
        while let Some(answer) = answers.message().await? {
            through = answer.through;
        }
        Ok::<_, CliError>(through)
    };
    match (answered.await, result.try_recv()) {
        (_, Ok(Err(error))) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(local("import", &arguments.file)(error))
        }
        (Err(error), _) => Err(error),
        (Ok(through), Ok(Ok((end, data_bytes)))) if through == size_bytes => {
            if let Some(precaution) = precaution.filter(|_| end < complete_bytes) {
                precaution.warn(client, (file, volume), size_bytes - end).await;
            }
            Ok(data_bytes)
        }
        (Ok(_), _) => {
            Err(CliError::Unreachable("the node did not confirm the import: run it again".to_owned()))
        }
    }
}

/// Sends and commits. The previous contents are kept if the image ends before `keep_below`. Returns its end, and the
/// bytes of data.
fn read(
    source: Source,
    size_bytes: u64,
    keep_below: u64,
    put: &dyn Fn(WriteVolumeRequest) -> io::Result<()>,
) -> io::Result<(u64, u64)> {
    // A file may end with a hole.
    let file_bytes = match source.unchecked_length() {
        Some(UncheckedLength::File(length)) => length,
        Some(UncheckedLength::Stream) | None => 0,
    };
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
    let end = end.max(file_bytes);
    let volume = if end < keep_below { KEEP_PREVIOUS.to_owned() } else { String::new() };
    put(WriteVolumeRequest { volume, offset: size_bytes, commit: true, ..WriteVolumeRequest::default() })?;
    Ok((end, data_bytes))
}

const PIECES_AHEAD: usize = 4;
