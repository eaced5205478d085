//! Ties an increment to its base: gets the digest that an export records, and compares it before an import.

use std::path::Path;

use super::pieces::Pieces;
use super::progress::Progress;
use crate::client::Client;
use crate::error::CliError;
use gemel_image::BaseDigest;
use gemel_rpc::management::ReadVolumeRequest;
use gemel_service::terminal;
use gemel_volume::digest::Digest;

/// The digest of the first `size_bytes` of a snapshot or of the live volume.
pub async fn digest(
    client: &Client,
    (volume, wwid, snapshot): (&str, &str, &str),
    size_bytes: u64,
) -> Result<BaseDigest, CliError> {
    let request = ReadVolumeRequest {
        volume: volume.to_owned(),
        snapshot: snapshot.to_owned(),
        end: size_bytes,
        ranges_only: true,
        digests: true,
        ..ReadVolumeRequest::default()
    };
    let (mut pieces, mut sum) = (Pieces::new(client, request).following(wwid), Digest::default());
    let mut progress = Progress::new("checking the base:", size_bytes);
    while let Some(piece) = pieces.next().await? {
        let part = piece.digest.and_then(|crc_sum| Digest::decode(crc_sum, &piece.data));
        sum += part.ok_or_else(|| CliError::refused("the node sent an invalid digest"))?;
        progress.at(piece.offset + piece.length, 0);
    }
    Ok(recorded(&sum))
}

/// Refuses unless the first `size_bytes` of a volume have the digest `base` of the increment in `file`.
pub async fn check(
    client: &Client,
    (volume, size_bytes): (&str, u64),
    (file, base): (&Path, Option<BaseDigest>),
) -> Result<(), CliError> {
    let file = file.display();
    let Some(base) = base else {
        terminal::notice(&format!("warning: cannot verify that volume {volume} matches the base of {file}"));
        return Ok(());
    };
    let found = digest(client, (volume, "", ""), size_bytes).await?;
    if base.crc_sum != found.crc_sum || base.hash.is_some() && base.hash != found.hash {
        return Err(CliError::Refused(format!(
            "volume {volume} does not match the base of {file}: an increment was skipped or already \
             applied, or the volume was written to. Nothing was changed; apply the increments in order"
        )));
    }
    if base.hash.is_none() {
        terminal::notice(&format!(
            "warning: the base of {file} was compared only by CRC-32, because it was exported by an earlier release: \
             make sure that no increment was skipped"
        ));
    }
    Ok(())
}

/// What an increment records of a digest.
pub fn recorded(digest: &Digest) -> BaseDigest {
    BaseDigest { crc_sum: digest.crc_sum(), hash: Some(digest.hash()) }
}
