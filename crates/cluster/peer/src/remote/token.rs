//! A pairing token, which an administrator copies from the destination to the source.
//!
//! It contains the destination's key and addresses, and a single-use secret. A checksum detects a truncated or mistyped
//! token offline.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::joining::token::Secret;
use gemel_base::checksum::Crc32;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_message::{Message, message};

/// The contents of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairingToken {
    /// The key of the cluster that issued it.
    pub key: KeyFingerprint,
    pub secret: Secret,
    /// The addresses of that cluster's nodes, as HOST:PORT.
    pub addresses: Vec<String>,
}

impl fmt::Display for PairingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = [&self.key.0[..], &self.secret.0, self.addresses.join(" ").as_bytes()].concat();
        bytes.extend(Crc32::of(&bytes).0.to_le_bytes());
        write!(f, "{PREFIX}{VERSION}-{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for PairingToken {
    type Err = Message;

    /// Ignores the line breaks and quotes that a token picks up in a mail.
    fn from_str(text: &str) -> Result<Self, Message> {
        let text: String = text.chars().filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c)).collect();
        let damaged = || message!("remote-token-damaged");
        let rest = text.strip_prefix(PREFIX).ok_or_else(|| message!("remote-token-missing"))?;
        match rest.split_once('-').ok_or_else(damaged)? {
            (VERSION, encoded) => parse(encoded).ok_or_else(damaged),
            (version, _) if version.parse::<u32>().is_ok() => Err(message!("remote-token-newer")),
            _ => Err(damaged()),
        }
    }
}

fn parse(encoded: &str) -> Option<PairingToken> {
    let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let (bytes, checksum) = bytes.split_last_chunk()?;
    let (key, rest) =
        bytes.split_first_chunk::<32>().filter(|_| Crc32::of(bytes).0.to_le_bytes() == *checksum)?;
    let (secret, addresses) = rest.split_first_chunk()?;
    let addresses = std::str::from_utf8(addresses).ok()?.split(' ').map(str::to_owned).collect();
    Some(PairingToken { key: KeyFingerprint(key.to_vec()), secret: Secret(*secret), addresses })
}

const PREFIX: &str = "gemel-remote-";
const VERSION: &str = "1";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_a_mail_but_not_damage() {
        let addresses = vec!["dr.example.org:3265".to_owned(), "[2001:db8::1]:3265".to_owned()];
        let token = PairingToken { key: KeyFingerprint(vec![7; 32]), secret: Secret([9; 16]), addresses };
        let text = token.to_string();
        assert_eq!(format!(" \"{}\r\n> {}\"\n", &text[..40], &text[40..]).parse(), Ok(token));
        let error = |text: &str| text.parse::<PairingToken>().unwrap_err().id().to_owned();
        assert_eq!(error(&text[..text.len() - 2]), "remote-token-damaged");
        assert_eq!(error(&text.replace("remote-1", "remote-2")), "remote-token-newer");
        assert_eq!(error("gemel-join-1-abc"), "remote-token-missing");
    }
}
