//! `MirrorMessage` of `proto/peer.proto` for the generated client and server, which use a single connection. It skips
//! the fields of sessions. The nodes use the streaming codec in `gemel-mirror-stream`.

use bytes::{Buf, BufMut, Bytes};
use prost::DecodeError;
use prost::encoding::{
    DecodeContext, WireType, bytes as bytes_field, encode_key, encode_varint, encoded_len_varint, key_len,
    skip_field,
};

/// `MirrorMessage` of `proto/peer.proto`, held as pieces that are concatenated on the wire.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorMessage {
    pieces: Vec<Bytes>,
}

impl MirrorMessage {
    /// A message whose encoding is the concatenation of `pieces`.
    #[must_use]
    pub fn new(pieces: Vec<Bytes>) -> Self {
        Self { pieces }
    }

    /// The encoded message. A received message has one piece, so it is not copied.
    #[must_use]
    pub fn into_bytes(mut self) -> Bytes {
        match self.pieces.len() {
            0 => Bytes::new(),
            1 => self.pieces.swap_remove(0),
            _ => self.pieces.concat().into(),
        }
    }

    /// The length of the encoded message.
    #[must_use]
    pub fn byte_count(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }
}

const ENCODED: u32 = 1;

impl prost::Message for MirrorMessage {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        encode_key(ENCODED, WireType::LengthDelimited, buf);
        encode_varint(self.byte_count() as u64, buf);
        self.pieces.iter().for_each(|piece| buf.put_slice(piece));
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag != ENCODED {
            return skip_field(wire_type, tag, buf, context);
        }
        let mut encoded = Bytes::new();
        bytes_field::merge(wire_type, &mut encoded, buf, context)?;
        self.pieces = vec![encoded];
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        let length = self.byte_count();
        key_len(ENCODED) + encoded_len_varint(length as u64) + length
    }

    fn clear(&mut self) {
        self.pieces.clear();
    }
}
