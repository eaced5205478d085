//! Where a source is: an iSCSI URL in libiscsi's form, with several portals, or a path.

use std::path::PathBuf;
use std::str::FromStr;

use gemel_message::{Message, message};

/// The address of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A logical unit of another array.
    Iscsi(LunAddress),
    /// A device or a raw file.
    Path(PathBuf),
}

/// The address of a logical unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LunAddress {
    pub(crate) portals: Vec<Portal>,
    pub(crate) target: String,
    pub(crate) lun: u16,
}

/// A host and a port.
pub(crate) type Portal = (String, u16);

/// An iSCSI URL that lacks the LUN, or the target too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArrayAddress {
    pub(crate) portals: Vec<Portal>,
    pub(crate) target: Option<String>,
}

impl ArrayAddress {
    /// The address, if `text` is one of this kind.
    pub fn parse(text: &str) -> Option<Self> {
        let completed = |rest| match format!("{}{rest}", text.trim().trim_end_matches('/')).parse() {
            Ok(Address::Iscsi(address)) => Some(address),
            _ => None,
        };
        match completed("/0") {
            Some(LunAddress { portals, target, .. }) => Some(Self { portals, target: Some(target) }),
            None => Some(Self { portals: completed("/target/0")?.portals, target: None }),
        }
    }
}

impl Address {
    /// In how many ways the disk can be reached.
    pub(crate) fn path_count(&self) -> usize {
        if let Self::Iscsi(address) = self { address.portals.len() } else { 1 }
    }
}

impl FromStr for Address {
    type Err = Message;

    fn from_str(text: &str) -> Result<Self, Message> {
        let invalid = || message!("source-address-invalid");
        match text.split_once("://") {
            _ if text.len() > MAX_BYTES || text.contains(char::is_control) => Err(invalid()),
            _ if text.starts_with('/') => Ok(Self::Path(text.into())),
            Some(_) if text.contains(['@', '?']) => Err(message!("source-address-has-secret")),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("iscsi") => {
                lun_address(rest).map(Self::Iscsi).ok_or_else(invalid)
            }
            _ => Err(invalid()),
        }
    }
}

fn lun_address(text: &str) -> Option<LunAddress> {
    let [portals, target, lun] = Vec::from_iter(text.trim_end_matches('/').split('/'))[..] else {
        return None;
    };
    Some(LunAddress {
        portals: portals.split(',').map(portal).collect::<Option<_>>()?,
        target: Some(target.replace("%3A", ":").replace("%3a", ":"))
            .filter(|name| (1..=223).contains(&name.len()))?,
        lun: lun.parse().ok().filter(|lun| *lun < 1 << 14)?,
    })
}

pub(crate) fn portal(text: &str) -> Option<Portal> {
    let text = text.trim();
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if port.is_empty() { 3260 } else { port.strip_prefix(':')?.parse().ok()? };
    (!host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic())).then(|| (host.to_owned(), port))
}

pub(crate) fn show((host, port): &Portal) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

const MAX_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_portals_a_target_and_a_lun() {
        let portals = vec![("old".to_owned(), 3260), ("fd00::1".to_owned(), 3261)];
        let expected =
            Address::Iscsi(LunAddress { portals, target: "iqn.2003-10.com.example:db".into(), lun: 300 });
        assert_eq!("iSCSI://old, [fd00::1]:3261/iqn.2003-10.com.example%3Adb/300/".parse(), Ok(expected));
    }

    #[test]
    fn anything_else_is_refused_without_being_repeated() {
        for text in [
            "disk.raw",
            "iscsi://old/t",
            "iscsi:///t/0",
            "iscsi://old:x/t/0",
            "iscsi://old/t/16384",
            "nbd://a/t/0",
            "/a\0",
        ] {
            assert_eq!(text.parse::<Address>().unwrap_err().id(), "source-address-invalid", "{text}");
        }
        assert!(!"iscsi://me%hunter2@old/t/0".parse::<Address>().unwrap_err().as_str().contains("hunter2"));
    }
}
