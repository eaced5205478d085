//! Streams a snapshot past its unreadable ranges, which it sends as not mapped. Every block that a host could read is sent.

use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, StreamExt};

use super::streams::{
    BLOCK_BYTES, PIECE_BLOCKS, QUERY_BLOCKS, READS_AHEAD, ReadStream, StreamError, refusal,
};
use gemel_base::units::Version;
use gemel_node::engine::Runs;
use gemel_node::engine::View;
use gemel_node::engine::{EngineError, RangeQuery, Request};
use gemel_rpc::management::VolumePiece;
use gemel_store_api::StoreError;
use gemel_volume::SnapshotError;

impl ReadStream {
    pub(super) async fn salvage(&self, at: Version, mut from: u64) -> Result<(), StreamError> {
        // Damage to the map may go on in the next window.
        let mut hidden: Option<Range<u64>> = None;
        while from < self.end && !self.sender.is_closed() {
            let (volume, window) = (self.volume, from..self.end.min(from + QUERY_BLOCKS));
            let query = RangeQuery { volume, at: Some(at), since: None, blocks: window.clone() };
            let (runs, next) =
                match self.engine.ask(|reply| Request::Ranges(query.clone(), Runs::All, reply)).await {
                    Err(error) if is_damage(&error) => self
                        .engine
                        .ask(|reply| Request::Ranges(query, Runs::Readable, reply))
                        .await
                        .map_err(refusal)?,
                    listed => {
                        let (mut runs, next) = listed.map_err(refusal)?;
                        self.send_unreadable(hidden.take()).await?;
                        runs.retain(|run| run.mapped);
                        (runs, next)
                    }
                };
            for run in runs {
                let blocks = run.address.0..run.address.0 + run.count;
                if run.mapped {
                    self.send_unreadable(hidden.take()).await?;
                    self.send_readable(at, blocks).await?;
                } else {
                    hidden.get_or_insert(blocks.clone()).end = blocks.end;
                }
            }
            from = next.unwrap_or(window.end);
        }
        self.send_unreadable(hidden).await
    }

    /// Sends allocated blocks. A piece that fails is read again block by block.
    async fn send_readable(&self, at: Version, blocks: Range<u64>) -> Result<(), StreamError> {
        if self.ranges_only {
            return self.send(piece(blocks, Some(Vec::new()))).await;
        }
        let end = blocks.end;
        let pieces = blocks.step_by(PIECE_BLOCKS as usize).map(|first| first..end.min(first + PIECE_BLOCKS));
        let mut reads = stream::iter(pieces).map(|blocks| self.read_piece(at, blocks)).buffered(READS_AHEAD);
        while let Some(whole) = reads.next().await.transpose()? {
            if whole.mapped {
                self.send(whole).await?;
                continue;
            }
            for block in whole.offset / BLOCK_BYTES..(whole.offset + whole.length) / BLOCK_BYTES {
                self.send(self.read_piece(at, block..block + 1).await?).await?;
            }
        }
        Ok(())
    }

    async fn read_piece(&self, at: Version, blocks: Range<u64>) -> Result<VolumePiece, StreamError> {
        let read =
            self.engine.ask(|reply| Request::Read(self.volume, View::At(Some(at)), blocks.clone(), reply));
        let read: Result<Vec<Bytes>, _> = read.await;
        match read {
            Err(error) if is_damage(&error) => Ok(piece(blocks, None)),
            read => Ok(piece(blocks, Some(read.map_err(refusal)?.concat()))),
        }
    }

    async fn send_unreadable(&self, blocks: Option<Range<u64>>) -> Result<(), StreamError> {
        match blocks {
            Some(blocks) => self.send(piece(blocks, None)).await,
            None => Ok(()),
        }
    }
}

fn piece(blocks: Range<u64>, data: Option<Vec<u8>>) -> VolumePiece {
    let (offset, length) = (blocks.start * BLOCK_BYTES, (blocks.end - blocks.start) * BLOCK_BYTES);
    VolumePiece { offset, length, mapped: data.is_some(), data: data.unwrap_or_default(), digest: None }
}

/// Whether a block or a part of the map is lost.
fn is_damage(error: &EngineError) -> bool {
    matches!(error, EngineError::Snapshot(SnapshotError::Store(StoreError::Medium { .. })))
}
