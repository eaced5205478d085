//! Serializes opaque bytes as hexadecimal text, which is much shorter than a JSON list of numbers.

use gemel_message::message;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&hex::encode(bytes))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    hex::decode(text).map_err(|_| D::Error::custom(message!("control-state-hex-invalid")))
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(transparent)]
    struct Opaque(#[serde(with = "super")] Vec<u8>);

    #[test]
    fn bytes_come_back_and_other_text_is_refused() {
        let all = Opaque((0..=255).collect());
        let text = serde_json::to_string(&all).unwrap();
        assert_eq!(text.len(), 514);
        assert_eq!(serde_json::from_str::<Opaque>(&text).unwrap(), all);
        for bad in ["\"0\"", "\"0g\"", "\"+1\"", "\"é\"", "[1]"] {
            assert!(serde_json::from_str::<Opaque>(bad).is_err(), "{bad}");
        }
    }
}
