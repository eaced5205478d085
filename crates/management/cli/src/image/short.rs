//! Raw images that end before their volume does. Such an image records no length, so it may have been truncated. The
//! import then keeps the volume's previous contents in a snapshot, and warns. An increment that ends early only gets a warning.

use std::path::Path;

use super::blocks::BLOCK_BYTES;
use super::pieces::Pieces;
use super::raw::SECTOR_BYTES;
use crate::client::Client;
use crate::error::CliError;
use gemel_rpc::images::PREVIOUS_PREFIX;
use gemel_rpc::management::{ListSnapshotsRequest, ReadVolumeRequest};
use gemel_rpc::size::show as show_size;
use gemel_service::terminal;

/// An input whose truncation would go unnoticed.
#[derive(Clone, Copy)]
pub enum UncheckedLength {
    Stream,
    /// A file of this many bytes.
    File(u64),
}

/// What to do if the image turns out to be short.
pub struct Precaution {
    /// Whether the volume has data that is worth a snapshot.
    pub keeps_previous: bool,
    /// The snapshots that earlier imports have kept.
    earlier: Vec<String>,
}

impl Precaution {
    /// `None` if nothing suggests truncation: the input is a file of whole sectors that covers all of the volume's data.
    pub async fn of(
        client: &Client,
        (volume, size_bytes): (&str, u64),
        input: UncheckedLength,
    ) -> Result<Option<Self>, CliError> {
        let from = match input {
            UncheckedLength::File(length) if length >= size_bytes => return Ok(None),
            UncheckedLength::File(length) if length.is_multiple_of(SECTOR_BYTES) => {
                Some(length / BLOCK_BYTES * BLOCK_BYTES)
            }
            UncheckedLength::File(_) | UncheckedLength::Stream => None,
        };
        let request = ReadVolumeRequest {
            volume: volume.to_owned(),
            from: from.unwrap_or(0),
            ranges_only: true,
            ..Default::default()
        };
        let keeps_previous = Pieces::new(client, request).next().await?.is_some();
        if from.is_some() && !keeps_previous {
            return Ok(None);
        }
        Ok(Some(Self { keeps_previous, earlier: kept_snapshots(client, volume).await? }))
    }

    /// For a resumed import, whose volume no longer shows the previous contents.
    pub(crate) fn of_resumed() -> Self {
        Self { keeps_previous: true, earlier: Vec::new() }
    }

    /// Warns after the import of an image that lacked `missing_bytes`.
    pub async fn warn(&self, client: &Client, (file, volume): (&Path, &str), missing_bytes: u64) {
        // `--in-place` keeps none.
        let kept = kept_snapshots(client, volume).await.unwrap_or_default();
        let advice = kept.iter().rfind(|name| !self.earlier.contains(name)).map(|name| {
            format!(". The previous contents are in snapshot {volume}@{name}: roll back to it, or delete it")
        });
        terminal::notice(&format!(
            "warning: {} is {} shorter than volume {volume} and may be truncated; the rest of the volume is zeros{}",
            if file == Path::new("-") { "the input".into() } else { file.to_string_lossy() },
            show_size(missing_bytes),
            advice.unwrap_or_default()
        ));
    }
}

/// Warns if the volume keeps data beyond the end of an increment, whose own volume may have been shrunk.
pub(crate) async fn warn_of_rest(client: &Client, volume: &str, end_bytes: u64) {
    let request = ReadVolumeRequest {
        volume: volume.to_owned(),
        from: end_bytes,
        ranges_only: true,
        ..Default::default()
    };
    if let Ok(Some(_)) = Pieces::new(client, request).next().await {
        terminal::notice(&format!(
            "warning: the increment is of a volume of {}, and volume {volume} keeps its data beyond that. If the \
             original was shrunk, run `gemel volume resize {volume} --size {end_bytes} --shrink` before the next increment",
            show_size(end_bytes)
        ));
    }
}

async fn kept_snapshots(client: &Client, volume: &str) -> Result<Vec<String>, CliError> {
    let request = ListSnapshotsRequest { volume: volume.to_owned(), ..Default::default() };
    let listed = client.clone().list_snapshots(request).await?.into_inner().snapshots;
    Ok(listed
        .into_iter()
        .map(|snapshot| snapshot.name)
        .filter(|name| name.starts_with(PREVIOUS_PREFIX))
        .collect())
}
