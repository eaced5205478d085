//! Names of clusters, nodes, volumes and initiators, validated once when they are parsed.
//!
//! Guarantees: a [`ClusterName`] and a [`VolumeName`] always form a valid iSCSI name (RFC 7143 section 4.2.7, at most
//! 223 bytes). Different pairs form different names, because neither part contains a colon. An [`InitiatorName`] is
//! valid and normalized, so equal names are equal strings.

use std::fmt;
use std::str::FromStr;

use gemel_base::nqn;
use gemel_message::{Message, ToMessage, message};
use serde::{Deserialize, Serialize};

/// Maximum length of an iSCSI name, in bytes (RFC 7143 section 4.2.7.2).
pub(crate) const MAX_ISCSI_NAME_BYTES: usize = 223;

pub(crate) const TARGET_NAME_PREFIX: &str = "iqn.2026-11.io.gemel:";

/// Why a name is invalid. The message describes a valid one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum NameError {
    /// The name is empty or too long.
    Length {
        /// The kind of name, such as `volume`.
        kind: &'static str,
        /// Maximum length in bytes.
        longest_bytes: usize,
        /// Actual length in bytes.
        length_bytes: usize,
    },
    /// The name contains a character that is not allowed.
    Character {
        /// The kind of name, such as `volume`.
        kind: &'static str,
        /// The allowed character set, as a keyword that the message catalogue describes.
        allowed: &'static str,
        /// The first invalid character.
        found: char,
    },
    /// The name starts or ends with punctuation.
    Edge {
        /// The kind of name, such as `volume`.
        kind: &'static str,
    },
    /// Not one of the three forms of iSCSI names.
    IscsiForm {
        /// The invalid name.
        name: String,
    },
}

impl ToMessage for NameError {
    fn to_message(&self) -> Message {
        match self {
            Self::Length { kind, longest_bytes: max_bytes, length_bytes } => {
                message!("name-length-invalid", kind = Message::plain(kind), max = max_bytes, length_bytes)
            }
            Self::Character { kind, allowed, found } => {
                message!(
                    "name-character-invalid",
                    kind = Message::plain(kind),
                    allowed = Message::plain(allowed),
                    found = found.escape_debug()
                )
            }
            Self::Edge { kind } => message!("name-edge-invalid", kind = Message::plain(kind)),
            Self::IscsiForm { name } => message!("name-not-iscsi", name = name.escape_debug()),
        }
    }
}

/// Declares a string type whose values have all passed `check`.
macro_rules! checked_name {
    ($(#[$documentation:meta])* $name:ident, $check:expr) => {
        $(#[$documentation])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            /// The name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                let check: fn(&str) -> Result<String, NameError> = $check;
                check(text).map(Self)
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(text: String) -> Result<Self, NameError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

checked_name!(
    /// Name of a cluster: 1 to 63 lower-case letters, digits, hyphens and dots.
    ClusterName,
    |text| check_label("cluster", MAX_CLUSTER_NAME_BYTES, DOTTED, text)
);
checked_name!(
    /// Name of a node: 1 to 63 lower-case letters, digits and hyphens, as in a host name.
    NodeName,
    |text| check_label("node", MAX_NODE_NAME_BYTES, UNDOTTED, text)
);
checked_name!(
    /// Name of a volume: 1 to 128 lower-case letters, digits, hyphens and dots.
    VolumeName,
    |text| check_label("volume", MAX_VOLUME_NAME_BYTES, DOTTED, text)
);
checked_name!(
    /// Name of an alert recipient: 1 to 63 lower-case letters, digits and hyphens.
    AlertName,
    |text| check_label("alert", MAX_NODE_NAME_BYTES, UNDOTTED, text)
);
checked_name!(
    /// Name of a user: 1 to 63 lower-case letters, digits, hyphens and dots.
    UserName,
    |text| check_label("user", MAX_NODE_NAME_BYTES, DOTTED, text)
);
checked_name!(
    /// Name of a user's token: 1 to 63 lower-case letters, digits and hyphens.
    TokenName,
    |text| check_label("token", MAX_NODE_NAME_BYTES, UNDOTTED, text)
);
checked_name!(
    /// Name of a host: 1 to 63 lower-case letters, digits, hyphens and dots.
    HostName,
    |text| check_label("host", MAX_NODE_NAME_BYTES, DOTTED, text)
);
checked_name!(
    /// Name of a protection policy: 1 to 63 lower-case letters, digits and hyphens.
    PolicyName,
    |text| check_label("policy", MAX_NODE_NAME_BYTES, UNDOTTED, text)
);
checked_name!(
    /// Name of a host group: 1 to 63 lower-case letters, digits and hyphens.
    HostGroupName,
    |text| check_label("host-group", MAX_NODE_NAME_BYTES, UNDOTTED, text)
);
checked_name!(
    /// Name of a remote cluster: 1 to 63 lower-case letters, digits, hyphens and dots.
    RemoteName,
    |text| check_label("remote", MAX_NODE_NAME_BYTES, DOTTED, text)
);
checked_name!(
    /// Name of a room: 1 to 64 bytes of text on one line.
    RoomName,
    check_room
);
checked_name!(
    /// Name of an initiator, in lower case: `iqn.`, `eui.` or `naa.` form, or the `nqn.` of an NVMe host.
    InitiatorName,
    check_initiator
);

/// The iSCSI target name of a volume.
pub fn target_name(cluster: &ClusterName, volume: &VolumeName) -> String {
    format!("{TARGET_NAME_PREFIX}{cluster}:{volume}")
}

fn check_room(text: &str) -> Result<String, NameError> {
    let (kind, text) = ("room", text.trim());
    let length_bytes = text.len();
    if length_bytes == 0 || length_bytes > MAX_ROOM_NAME_BYTES {
        return Err(NameError::Length { kind, longest_bytes: MAX_ROOM_NAME_BYTES, length_bytes });
    }
    match text.chars().find(|character| character.is_control()) {
        Some(found) => Err(NameError::Character { kind, allowed: "line", found }),
        None => Ok(text.to_owned()),
    }
}

/// The punctuation allowed inside a name, and the character set's keyword for messages.
type Alphabet = (&'static str, &'static str);
const DOTTED: Alphabet = ("-.", "dotted");
const UNDOTTED: Alphabet = ("-", "undotted");

fn check_label(
    kind: &'static str,
    max_bytes: usize,
    (punctuation, allowed): Alphabet,
    text: &str,
) -> Result<String, NameError> {
    let length_bytes = text.len();
    if length_bytes == 0 || length_bytes > max_bytes {
        return Err(NameError::Length { kind, longest_bytes: max_bytes, length_bytes });
    }
    let is_plain = |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    if let Some(found) =
        text.chars().find(|character| !is_plain(*character) && !punctuation.contains(*character))
    {
        return Err(NameError::Character { kind, allowed, found });
    }
    if !text.starts_with(is_plain) || !text.ends_with(is_plain) {
        return Err(NameError::Edge { kind });
    }
    Ok(text.to_owned())
}

/// Validates and normalizes an initiator name. Letters are folded to lower case, as in the stringprep profile of
/// RFC 3722. Only the ASCII part of that profile is accepted, plus the underscore, which occurs in initiator names
/// derived from host names.
fn check_initiator(text: &str) -> Result<String, NameError> {
    let kind = "initiator";
    let length_bytes = text.len();
    if length_bytes == 0 || length_bytes > MAX_ISCSI_NAME_BYTES {
        return Err(NameError::Length { kind, longest_bytes: MAX_ISCSI_NAME_BYTES, length_bytes });
    }
    let name = text.to_ascii_lowercase();
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "-.:_".contains(character);
    if let Some(found) = name.chars().find(|character| !is_allowed(*character)) {
        let allowed = "iscsi";
        return Err(NameError::Character { kind, allowed, found });
    }
    let is_hexadecimal = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let is_legal = match name.split_at_checked(4) {
        Some(("iqn.", rest)) => is_qualified(rest),
        Some(("nqn.", _)) if length_bytes > nqn::MAX_BYTES => {
            return Err(NameError::Length { kind, longest_bytes: nqn::MAX_BYTES, length_bytes });
        }
        Some(("nqn.", rest)) => is_qualified(rest),
        Some(("eui.", digits)) => digits.len() == 16 && is_hexadecimal(digits),
        Some(("naa.", digits)) => matches!(digits.len(), 16 | 32) && is_hexadecimal(digits),
        _ => false,
    };
    if is_legal { Ok(name) } else { Err(NameError::IscsiForm { name }) }
}

/// Whether `rest` may follow `iqn.`: the month in which the naming authority owned its domain, the reversed domain, and
/// optionally a colon and any string.
fn is_qualified(rest: &str) -> bool {
    let (authority, suffix) = match rest.split_once(':') {
        Some((authority, suffix)) => (authority, Some(suffix)),
        None => (rest, None),
    };
    let Some((month, domain)) = authority.split_once('.') else { return false };
    is_month(month) && domain.split('.').all(|label| !label.is_empty()) && suffix != Some("")
}

fn is_month(text: &str) -> bool {
    let Some((year, month)) = text.split_once('-') else { return false };
    let is_number =
        |text: &str, digits| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number(year, 4) && is_number(month, 2) && ("01"..="12").contains(&month)
}

const MAX_CLUSTER_NAME_BYTES: usize = 63;
const MAX_NODE_NAME_BYTES: usize = 63;
/// Maximum length of a volume's name.
pub const MAX_VOLUME_NAME_BYTES: usize = 128;
const MAX_ROOM_NAME_BYTES: usize = 64;

const _: () = assert!(
    TARGET_NAME_PREFIX.len() + MAX_CLUSTER_NAME_BYTES + 1 + MAX_VOLUME_NAME_BYTES <= MAX_ISCSI_NAME_BYTES
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_what_a_target_name_can_hold() {
        for good in ["a", "vm-17", "oracle.rac-1", "0", &"x".repeat(128)] {
            assert_eq!(good.parse::<VolumeName>().unwrap().as_str(), good);
        }
        assert!(matches!("".parse::<VolumeName>(), Err(NameError::Length { length_bytes: 0, .. })));
        assert!(matches!("x".repeat(129).parse::<VolumeName>(), Err(NameError::Length { .. })));
        for (bad, found) in [("Vm", 'V'), ("a:b", ':'), ("a b", ' '), ("é", 'é'), ("a/b", '/'), ("a_b", '_')]
        {
            let error = bad.parse::<VolumeName>().unwrap_err();
            assert!(matches!(error, NameError::Character { found: first, .. } if first == found), "{error}");
        }
        for bad in ["-a", "a-", ".", "a."] {
            assert_eq!(bad.parse::<VolumeName>(), Err(NameError::Edge { kind: "volume" }));
        }
        assert!("a.b".parse::<NodeName>().is_err());
    }

    #[test]
    fn the_longest_target_name_is_legal() {
        let cluster = "c".repeat(63).parse().unwrap();
        let volume = "v".repeat(128).parse().unwrap();
        let name = target_name(&cluster, &volume);
        assert!(name.len() <= MAX_ISCSI_NAME_BYTES);
        assert!(name.parse::<InitiatorName>().is_ok(), "{name}");
    }

    #[test]
    fn initiator_names_are_normalised() {
        for (given, normal) in [
            ("iqn.1993-08.org.debian:01:a5b4", "iqn.1993-08.org.debian:01:a5b4"),
            ("iqn.1991-05.com.Microsoft:HOST_1.example", "iqn.1991-05.com.microsoft:host_1.example"),
            ("IQN.1998-01.com.vmware:esx1-4F7A", "iqn.1998-01.com.vmware:esx1-4f7a"),
            ("iqn.2013-07.org.example", "iqn.2013-07.org.example"),
            ("eui.02004567A425678D", "eui.02004567a425678d"),
            ("naa.52004567BA64678D", "naa.52004567ba64678d"),
            ("naa.62004567BA64678D0123456789ABCDEF", "naa.62004567ba64678d0123456789abcdef"),
        ] {
            assert_eq!(given.parse::<InitiatorName>().unwrap().as_str(), normal);
        }
        for bad in [
            "",
            "iqn.",
            "iqn.2026",
            "iqn.2026-13.org.example",
            "iqn.2026-00.org.example",
            "iqn.2026-1.org",
            "iqn.20x6-01.org",
            "iqn.2026-01.",
            "iqn.2026-01..org",
            "iqn.2026-01.org.:x",
            "iqn.2026-01.org:",
            "iqn.2026-01",
            "eui.0200",
            "eui.02004567A425678G",
            "naa.123",
            "host",
            "iqn.2026-01.org:a b",
            "iqn.2026-01.org:ü",
            "*",
        ] {
            assert!(bad.parse::<InitiatorName>().is_err(), "{bad}");
        }
        let long = format!("iqn.2026-01.org:{}", "x".repeat(MAX_ISCSI_NAME_BYTES - 16));
        assert!(long.parse::<InitiatorName>().is_ok());
        assert!(format!("{long}x").parse::<InitiatorName>().is_err());
    }

    #[test]
    fn room_names_are_free_text_on_one_line() {
        for good in ["Building B, basement", "Bâtiment <B>", &"x".repeat(64)] {
            assert_eq!(format!(" {good} ").parse::<RoomName>().unwrap().as_str(), good);
        }
        for bad in ["", " ", &"x".repeat(65)] {
            assert!(matches!(bad.parse::<RoomName>(), Err(NameError::Length { .. })), "{bad}");
        }
        for (bad, found) in [("a\nb", '\n'), ("a\u{1b}[31mb", '\u{1b}'), ("a\u{85}b", '\u{85}')] {
            let error = bad.parse::<RoomName>().unwrap_err();
            assert!(matches!(error, NameError::Character { found: first, .. } if first == found), "{error}");
        }
    }

    #[test]
    fn names_read_from_outside_are_checked() {
        assert!(serde_json::from_str::<VolumeName>("\"fine\"").is_ok());
        assert!(serde_json::from_str::<VolumeName>("\"not fine\"").is_err());
    }
}
