//! The keys of NVMe's DH-HMAC-CHAP, as `nvme gen-dhchap-key` prints them (NVMe 2.0 section 8.13.5.8).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

#[derive(Clone)]
pub struct DhchapKey {
    /// The hash that binds it to its owner's name: 0 for none, and 1 to 3 for SHA-256 to SHA-512.
    pub hash: u8,
    /// 32, 48 or 64 bytes.
    pub bytes: Vec<u8>,
}

impl DhchapKey {
    /// The text that [`Self::parse`] takes.
    pub fn to_text(&self) -> String {
        let checksum = crc32fast::hash(&self.bytes).to_le_bytes();
        format!("DHHC-1:0{}:{}:", self.hash, STANDARD.encode([&self.bytes[..], &checksum].concat()))
    }

    /// Parses `DHHC-1:0N:BASE64:`, and verifies its checksum.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let [b'0', hash @ b'0'..=b'3', b':', encoded @ .., b':'] =
            text.trim_ascii().strip_prefix(b"DHHC-1:")?
        else {
            return None;
        };
        let decoded = STANDARD.decode(encoded).ok()?;
        let (bytes, checksum) = decoded.split_last_chunk()?;
        (matches!(bytes.len(), 32 | 48 | 64) && crc32fast::hash(bytes) == u32::from_le_bytes(*checksum))
            .then(|| Self { hash: hash - b'0', bytes: bytes.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_keys_are_taken() {
        let key = "DHHC-1:01:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQHMnzFi:";
        let parsed = DhchapKey::parse(format!(" {key}\r\n").as_bytes()).unwrap();
        assert_eq!(parsed.to_text(), key);
        assert_eq!((parsed.hash, parsed.bytes), (1, vec![1; 32]));
        for (right, wrong) in [("AQEB", "AQEC"), (":01:", ":04:"), ("DHHC-1", "DHHC-2"), ("AQEB", "")] {
            assert!(DhchapKey::parse(key.replacen(right, wrong, 1).as_bytes()).is_none(), "{wrong}");
        }
    }
}
