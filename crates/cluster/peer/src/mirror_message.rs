//! `MirrorMessage` of `proto/peer.proto` for the generated client and server, which use a single connection. It skips
//! the fields of sessions. The nodes use the streaming codec in `gemel-mirror-stream`.

use bytes::Bytes;

/// `MirrorMessage` of `proto/peer.proto`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MirrorMessage {
    #[prost(bytes = "bytes", required, tag = "1")]
    encoded: Bytes,
}

impl MirrorMessage {
    /// A message whose encoding is the concatenation of `pieces`.
    pub fn new(pieces: Vec<Bytes>) -> Self {
        Self { encoded: pieces.concat().into() }
    }

    /// The encoded message.
    pub fn into_bytes(self) -> Bytes {
        self.encoded
    }
}
