//! The framing of NVMe/TCP PDUs (NVMe over Fabrics 1.1 section 7.4.10): a header, its digest, padding, data, and its digest.

use crate::fields::{Fields, Put};
use gemel_base::checksum::Crc32c;

pub(crate) const INITIALIZE_REQUEST: u8 = 0;
pub(crate) const INITIALIZE_RESPONSE: u8 = 1;
pub(crate) const HOST_TERMINATION: u8 = 2;
pub(crate) const CONTROLLER_TERMINATION: u8 = 3;
pub(crate) const COMMAND: u8 = 4;
pub(crate) const RESPONSE: u8 = 5;
pub(crate) const HOST_DATA: u8 = 6;
pub(crate) const CONTROLLER_DATA: u8 = 7;
pub(crate) const READY_TO_TRANSFER: u8 = 9;

/// The flag of the last data PDU of a transfer.
pub(crate) const LAST: u8 = 4;
pub(crate) const COMMON_BYTES: usize = 8;
pub(crate) const DIGEST_BYTES: usize = 4;

/// What a connection has negotiated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    pub(crate) header_digest: bool,
    pub(crate) data_digest: bool,
    /// Data that is sent begins at a multiple of this many words, less one.
    pub(crate) alignment: u8,
}

/// Where the parts of a PDU are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lengths {
    pub(crate) kind: u8,
    pub(crate) header: usize,
    /// All that precedes the data.
    pub(crate) lead: usize,
    pub(crate) data: usize,
    pub(crate) trailer: usize,
}

impl Format {
    /// Checks a common header. `None` if its fields contradict each other or the negotiation.
    pub(crate) fn lengths(self, common: &[u8]) -> Option<Lengths> {
        let (kind, flags, header, total) =
            (common[0], common[1], usize::from(common[2]), common.u32_at(4) as usize);
        let has_digests = kind >= COMMAND;
        let headers = header + DIGEST_BYTES * usize::from(has_digests && self.header_digest);
        let has_data = total > headers;
        let lead = if has_data && has_digests { usize::from(common[3]) } else { headers };
        let trailer = DIGEST_BYTES * usize::from(has_data && has_digests && self.data_digest);
        let data = total.checked_sub(lead + trailer)?;
        let are_flags_right = (flags & 1 != 0) == (headers > header) && (trailer == 0 || flags & 2 != 0);
        (Some(header) == header_bytes(kind) && lead >= headers && are_flags_right && has_data == (data > 0))
            .then_some(Lengths { kind, header, lead, data, trailer })
    }

    /// Whether the header at the start of `lead` has the right digest.
    pub(crate) fn is_intact(self, lengths: Lengths, lead: &[u8]) -> bool {
        !self.header_digest
            || lengths.kind < COMMAND
            || Crc32c::of(&lead[..lengths.header]).0 == lead.u32_at(lengths.header)
    }

    /// Appends all that precedes `data_bytes` of data. `specific` is the header after its common part.
    pub(crate) fn put_lead(
        self,
        out: &mut Vec<u8>,
        (kind, flags): (u8, u8),
        specific: &[u8],
        data_bytes: usize,
    ) {
        let (start, header) = (out.len(), header_bytes(kind).expect("a known type"));
        let has_digest = kind >= COMMAND && self.header_digest;
        let headers = header + DIGEST_BYTES * usize::from(has_digest);
        let (lead, trailer) = match data_bytes {
            0 => (headers, 0),
            _ => (
                headers.next_multiple_of(4 * (usize::from(self.alignment) + 1)),
                DIGEST_BYTES * usize::from(self.data_digest),
            ),
        };
        out.resize(start + lead, 0);
        let own = &mut out[start..];
        let flags = flags | u8::from(has_digest) | u8::from(trailer > 0) << 1;
        own.put(0, [kind, flags, header as u8, if data_bytes > 0 { lead as u8 } else { 0 }]);
        own.put(4, ((lead + data_bytes + trailer) as u32).to_le_bytes());
        own.put(COMMON_BYTES, specific);
        if has_digest {
            let digest = Crc32c::of(&own[..header]);
            own.put(header, digest.0.to_le_bytes());
        }
    }
}

/// The specific header of a data PDU or an R2T. A command has one transfer, so its identifier is also the tag.
pub(crate) fn transfer_header(id: u16, offset: u32, length: u32) -> [u8; 12] {
    let mut header = [0; 12];
    header.put(0, id.to_le_bytes());
    header.put(2, id.to_le_bytes());
    header.put(4, offset.to_le_bytes());
    header.put(8, length.to_le_bytes());
    header
}

fn header_bytes(kind: u8) -> Option<usize> {
    match kind {
        INITIALIZE_REQUEST | INITIALIZE_RESPONSE => Some(128),
        COMMAND => Some(72),
        HOST_TERMINATION
        | CONTROLLER_TERMINATION
        | RESPONSE
        | HOST_DATA
        | CONTROLLER_DATA
        | READY_TO_TRANSFER => Some(24),
        _ => None,
    }
}
