//! Ties an increment to its base: gets the digest that an export records, and compares it before an import.

use std::path::Path;

use super::identity::Identity;
use super::pieces::Pieces;
use super::progress::Progress;
use crate::client::Client;
use crate::error::CliError;
use gemel_image::BaseDigest;
use gemel_rpc::management::{ReadVolumeRequest, Volume};
use gemel_volume::digest::Digest;

/// The digest of the first `size_bytes` of a snapshot or of the live volume.
pub async fn digest(
    client: &Client,
    identity: &Identity,
    (volume, snapshot): (&str, &str),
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
    let (mut pieces, mut sum) = (Pieces::new(client, identity, request), Digest::default());
    let mut progress = Progress::new("checking the base:", size_bytes);
    while let Some(piece) = pieces.next().await? {
        let part = piece.digest.and_then(|crc_sum| Digest::decode(crc_sum, &piece.data));
        sum += part.ok_or_else(|| CliError::refused("the node sent an invalid digest"))?;
        progress.at(piece.offset + piece.length, 0);
    }
    Ok(recorded(&sum))
}

/// Refuses unless a volume has the digest `base` of the increment in `file`, and no data beyond the increment's `size_bytes`.
pub async fn check(
    client: &Client,
    (volume, size_bytes): (&Volume, u64),
    (file, base): (&Path, BaseDigest),
) -> Result<(), CliError> {
    let (file, name, identity) = (file.display(), &volume.name, Identity::new(&volume.wwid, &[]));
    let found = digest(client, &identity, (name, ""), size_bytes).await?;
    if base.crc_sum != found.crc_sum || base.hash.is_some() && base.hash != found.hash {
        return Err(CliError::Refused(format!(
            "volume {name} does not match the base of {file}: an increment was skipped or already \
             applied, or the volume was written to. Nothing was changed; apply the increments in order"
        )));
    }
    if base.hash.is_none() {
        return Err(CliError::Refused(format!(
            "{file} is from an earlier release, and records its base only by CRC-32. Volume {name} has those CRCs, \
             which does not prove that it has the data: {OVERRIDE}"
        )));
    }
    let rest =
        ReadVolumeRequest { volume: name.clone(), from: size_bytes, ranges_only: true, ..Default::default() };
    if size_bytes < volume.size_bytes && Pieces::new(client, &identity, rest).next().await?.is_some() {
        return Err(CliError::Refused(format!(
            "volume {name} has data beyond the end of {file}. Nothing was changed; if the original was shrunk, first \
             run `gemel volume resize {name} --size {size_bytes} --shrink`"
        )));
    }
    Ok(())
}

/// What an increment records of a digest.
pub fn recorded(digest: &Digest) -> BaseDigest {
    BaseDigest { crc_sum: digest.crc_sum(), hash: Some(digest.hash()) }
}

/// The advice when a base cannot be verified.
pub const OVERRIDE: &str = "if you are sure of the base, add --no-base-check";
