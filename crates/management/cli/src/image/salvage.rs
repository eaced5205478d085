//! Reads a volume's ranges past those that are unreadable, which it leaves out and lists.

use std::ops::Range;

use super::identity::Identity;
use super::pieces::Pieces;
use crate::client::Client;
use crate::error::CliError;
use gemel_rpc::images::SKIPS_UNREADABLE;
use gemel_rpc::management::{ReadVolumeRequest, VolumePiece};

/// The pieces of a whole volume.
pub struct Salvage {
    ranges_only: bool,
    size_bytes: u64,
    pieces: Pieces,
    /// If unreadable data is skipped: the caller's granularity. The node's is then one block.
    grain: Option<u64>,
    /// What was received beyond the last piece that was returned.
    rest: Option<VolumePiece>,
    /// The unreadable bytes so far.
    pub unreadable: Vec<Range<u64>>,
}

impl Salvage {
    /// Unless it `may_skip`, unreadable data is an error.
    pub fn new(
        client: &Client,
        identity: &Identity,
        mut request: ReadVolumeRequest,
        size_bytes: u64,
        may_skip: bool,
    ) -> Self {
        let grain = may_skip.then(|| std::mem::replace(&mut request.granularity, SKIPS_UNREADABLE).into());
        let (ranges_only, pieces) = (request.ranges_only, Pieces::new(client, identity, request));
        Self { ranges_only, size_bytes, pieces, grain, rest: None, unreadable: Vec::new() }
    }

    /// The next piece; none at the end.
    pub async fn next(&mut self) -> Result<Option<VolumePiece>, CliError> {
        let Some(grain) = self.grain else {
            return self.pieces.next_or_status().await.map_err(|status| match is_unreadable(&status) {
                true => CliError::Refused(format!("{}. {ADVICE}", CliError::from(status))),
                false => status.into(),
            });
        };
        let Some(first) = self.next_readable().await? else { return Ok(None) };
        let offset = first.offset / grain * grain;
        let end = (first.offset + first.length).next_multiple_of(grain).min(self.size_bytes);
        let mut whole = VolumePiece { offset, length: end - offset, mapped: true, ..VolumePiece::default() };
        if self.ranges_only {
            return Ok(Some(whole));
        }
        whole.data = vec![0; (end - offset) as usize];
        self.rest = Some(first);
        while let Some(mut piece) = self.next_readable().await? {
            let inside = end.saturating_sub(piece.offset).min(piece.length);
            let beyond = piece.data.split_off(inside as usize);
            whole.data[(piece.offset.min(end) - offset) as usize..][..inside as usize]
                .copy_from_slice(&piece.data);
            if !beyond.is_empty() {
                self.rest = Some(VolumePiece {
                    offset: piece.offset + inside,
                    length: piece.length - inside,
                    data: beyond,
                    ..piece
                });
                break;
            }
        }
        Ok(Some(whole))
    }

    async fn next_readable(&mut self) -> Result<Option<VolumePiece>, CliError> {
        if let Some(rest) = self.rest.take() {
            return Ok(Some(rest));
        }
        while let Some(piece) = self.pieces.next().await? {
            let end = piece.offset + piece.length;
            match self.unreadable.last_mut() {
                _ if piece.mapped => return Ok(Some(piece)),
                Some(last) if last.end == piece.offset => last.end = end,
                _ => self.unreadable.push(piece.offset..end),
            }
        }
        Ok(None)
    }
}

/// Whether the error is about a block or a part of the map that is lost.
fn is_unreadable(status: &tonic::Status) -> bool {
    matches!(gemel_rpc::error::code(status), "device-medium-error" | "store-block-unrecoverable")
}

/// The same bytes as ascending ranges that do not touch.
pub fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        last.end = if touches { last.end.max(next.end) } else { last.end };
        touches
    });
    ranges
}

const ADVICE: &str = "To export the rest of a whole volume, add --skip-unreadable";
