//! The protocols between members, and the versions of each that a release supports.
//!
//! Two releases are compatible if they support a common version, and they use the newest such version. A release that
//! changes a protocol raises the newest version and keeps supporting the previous one, so that a cluster can be
//! upgraded one member at a time. Incompatible members refuse each other with a reason, and exchange nothing until one
//! of them is upgraded.
//!
//! The caller negotiates the version (`gemel_peer::hello`) and sends only what the agreed version supports.

use std::fmt;
use std::str::FromStr;

use crate::state::format;
use gemel_message::{Message, ToMessage, message};

/// A protocol between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// Consensus, leases, and the formats of the log and the control state.
    Control,
    /// Mirror streams.
    Mirror,
    /// Forwarded commands.
    Forward,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Control, Self::Mirror, Self::Forward];

    pub fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Mirror => "mirror",
            Self::Forward => "forward",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A range of versions of a protocol, never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    oldest: u32,
    newest: u32,
}

impl Versions {
    /// The range from `oldest` through `newest`; `None` if it is empty or starts at zero.
    pub const fn new(oldest: u32, newest: u32) -> Option<Self> {
        if oldest == 0 || oldest > newest { None } else { Some(Self { oldest, newest }) }
    }

    const fn only(version: u32) -> Self {
        Self { oldest: version, newest: version }
    }

    pub const fn oldest(self) -> u32 {
        self.oldest
    }

    pub const fn newest(self) -> u32 {
        self.newest
    }

    /// The newest version in both ranges, if any.
    pub fn agree(self, other: Self) -> Option<u32> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

impl ToMessage for Versions {
    fn to_message(&self) -> Message {
        match self.oldest == self.newest {
            true => message!("versions-single", version = self.newest),
            false => message!("versions-range", oldest = self.oldest, newest = self.newest),
        }
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_message())
    }
}

/// The supported versions of each protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedVersions {
    control: Versions,
    mirror: Versions,
    forward: Versions,
}

/// These versions differ in the newest control state format that they support ([`format`](mod@format)).
const CONTROL: Versions =
    Versions { oldest: OLDEST_CONTROL, newest: format::version_of(format::NEWEST_FORMAT) };

/// The control version of 1.1.0. A member of an earlier release is refused.
pub const OLDEST_CONTROL: u32 = format::version_of(format::BASE_FORMAT);

impl Default for SupportedVersions {
    /// The versions that this release supports.
    fn default() -> Self {
        Self { control: CONTROL, mirror: Versions::only(4), forward: Versions { oldest: 1, newest: 2 } }
    }
}

impl SupportedVersions {
    /// The supported versions of a protocol.
    pub fn of(&self, protocol: Protocol) -> Versions {
        match protocol {
            Protocol::Control => self.control,
            Protocol::Mirror => self.mirror,
            Protocol::Forward => self.forward,
        }
    }

    /// Drops support for control protocol versions older than `version`.
    #[must_use]
    pub fn without_control_before(mut self, version: u32) -> Self {
        self.control.oldest = self.control.oldest.max(version.min(self.control.newest));
        self
    }

    /// Applies overrides.
    #[must_use]
    pub fn with(mut self, claims: &[VersionOverride]) -> Self {
        for VersionOverride { protocol, versions } in claims {
            *match protocol {
                Protocol::Control => &mut self.control,
                Protocol::Mirror => &mut self.mirror,
                Protocol::Forward => &mut self.forward,
            } = *versions;
        }
        self
    }
}

/// An override of the versions that a program announces, written `PROTOCOL=OLDEST..NEWEST`: `mirror=2..3`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionOverride {
    protocol: Protocol,
    versions: Versions,
}

impl FromStr for VersionOverride {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = || {
            let (name, range) = text.split_once('=')?;
            let (oldest, newest) = range.split_once("..")?;
            let protocol = Protocol::ALL.into_iter().find(|protocol| protocol.name() == name)?;
            let versions = Versions::new(oldest.parse().ok()?, newest.parse().ok()?)?;
            Some(Self { protocol, versions })
        };
        parts().ok_or_else(|| "expected PROTOCOL=OLDEST..NEWEST for control, mirror or forward".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_releases_use_their_newest_common_version() {
        let versions = |oldest, newest| Versions::new(oldest, newest).unwrap();
        let cases = [
            ((1, 1), (1, 1), Some(1)),
            ((1, 1), (1, 2), Some(1)),
            ((1, 3), (2, 5), Some(3)),
            ((1, 1), (2, 2), None),
            ((4, 9), (1, 3), None),
        ];
        for ((a, b), (c, d), agreed) in cases {
            assert_eq!(versions(a, b).agree(versions(c, d)), agreed);
            assert_eq!(versions(c, d).agree(versions(a, b)), agreed, "both come to the same");
        }
        assert_eq!((Versions::new(0, 1), Versions::new(2, 1)), (None, None));
    }

    #[test]
    fn the_oldest_control_version_is_that_of_1_1_0() {
        let control = SupportedVersions::default().of(Protocol::Control);
        assert_eq!((control.oldest(), format::of_version(control.newest())), (16, format::NEWEST_FORMAT));
    }

    #[test]
    fn overrides_change_only_the_named_protocols() {
        let claims = ["mirror=2..3", "control=9..9"].map(|text| text.parse().unwrap());
        let supported = SupportedVersions::default().with(&claims);
        assert_eq!(supported.of(Protocol::Mirror).to_string(), "versions 2 to 3");
        assert_eq!(supported.of(Protocol::Control).to_string(), "version 9");
        assert_eq!(supported.of(Protocol::Forward), SupportedVersions::default().of(Protocol::Forward));
        for bad in ["", "mirror", "mirror=1", "mirror=3..2", "mirror=0..1", "tea=1..2"] {
            assert!(bad.parse::<VersionOverride>().is_err(), "{bad}");
        }
    }
}
