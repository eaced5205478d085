//! A volume's sector sizes, as reported to hosts and as stored.

use gemel_message::{Message, message};
use serde::{Deserialize, Serialize};

/// The logical and physical block size reported to hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RecordedSector", into = "RecordedSector")]
pub enum SectorSize {
    /// 512-byte logical blocks on 4096-byte physical blocks (512e).
    Emulated512,
    /// 512-byte logical and physical blocks (512n), for hosts that accept nothing else.
    Native512,
    /// 4096-byte logical and physical blocks (4Kn).
    Native4096,
}

impl SectorSize {
    /// Bytes of a logical block.
    pub fn bytes(self) -> u32 {
        match self {
            Self::Emulated512 | Self::Native512 => 512,
            Self::Native4096 => 4096,
        }
    }

    /// Bytes of a physical block.
    pub fn physical_bytes(self) -> u32 {
        match self {
            Self::Native512 => 512,
            Self::Emulated512 | Self::Native4096 => 4096,
        }
    }

    /// The sector size with these logical and physical block sizes.
    ///
    /// # Errors
    /// If the combination is not supported.
    pub fn new(bytes: u32, physical_bytes: u32) -> Result<Self, Message> {
        match (bytes, physical_bytes) {
            (512, 4096) => Ok(Self::Emulated512),
            (512, 512) => Ok(Self::Native512),
            (4096, 4096) => Ok(Self::Native4096),
            _ => Err(message!("sector-size-unsupported", bytes, physical_bytes)),
        }
    }
}

/// The encoded sector size: its bytes, or a name if the bytes are ambiguous.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum RecordedSector {
    Bytes(u32),
    Named(NamedSector),
}

#[derive(Clone, Serialize, Deserialize)]
enum NamedSector {
    #[serde(rename = "512n")]
    Native512,
}

impl TryFrom<RecordedSector> for SectorSize {
    type Error = Message;
    fn try_from(recorded: RecordedSector) -> Result<Self, Message> {
        match recorded {
            RecordedSector::Bytes(bytes) => Self::new(bytes, 4096),
            RecordedSector::Named(NamedSector::Native512) => Ok(Self::Native512),
        }
    }
}

impl From<SectorSize> for RecordedSector {
    fn from(sector: SectorSize) -> Self {
        match sector {
            SectorSize::Native512 => Self::Named(NamedSector::Native512),
            SectorSize::Emulated512 | SectorSize::Native4096 => Self::Bytes(sector.bytes()),
        }
    }
}
