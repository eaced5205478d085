//! A volume capability that the driver supports.

use tonic::Status;

use crate::errors::missing;
use crate::proto::{Mode, VolumeCapability};

/// How a volume is used.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) mode: Mode,
    /// `None` for a raw block volume.
    pub(crate) mount: Option<MountOptions>,
}

#[derive(Clone, Debug)]
pub(crate) struct MountOptions {
    /// `None` for the one that the volume has, or else ext4.
    pub(crate) file_system: Option<FileSystem>,
    pub(crate) flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

impl Access {
    pub(crate) fn of(capability: Option<&VolumeCapability>) -> Result<Self, Status> {
        let capability = capability.ok_or_else(|| missing("volume capability"))?;
        let mode = capability.access_mode.map(|access| access.mode()).filter(|mode| *mode != Mode::Unknown);
        let mode = mode.ok_or_else(|| missing("known access mode"))?;
        let Some(mount) = &capability.mount else {
            return capability
                .block
                .map(|_| Self { mode, mount: None })
                .ok_or_else(|| missing("access type"));
        };
        if matches!(mode, Mode::MultiNodeMultiWriter | Mode::MultiNodeSingleWriter) {
            return Err(Status::invalid_argument(
                "a file system would be corrupted if several nodes used it while one writes: use ReadWriteOnce, or volumeMode Block",
            ));
        }
        let unknown = || {
            Status::invalid_argument(format!(
                "the file system {:?} is not supported: use ext4 or xfs",
                mount.fs_type
            ))
        };
        let file_system = match mount.fs_type.trim().to_ascii_lowercase().as_str() {
            "" => None,
            name => Some(FileSystem::named(name).ok_or_else(unknown)?),
        };
        Ok(Self { mode, mount: Some(MountOptions { file_system, flags: mount.mount_flags.clone() }) })
    }

    /// All of these, which must be at least one.
    pub(crate) fn of_all(capabilities: &[VolumeCapability]) -> Result<Vec<Self>, Status> {
        Self::of(capabilities.first())?;
        capabilities.iter().map(|capability| Self::of(Some(capability))).collect()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self.mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly)
    }

    /// The smallest volume that can be formatted for it.
    pub(crate) fn min_bytes(&self) -> u64 {
        match self.mount.as_ref().map(|mount| mount.file_system) {
            None => 4096,
            Some(Some(FileSystem::Xfs)) => 300 << 20,
            Some(_) => 16 << 20,
        }
    }
}

impl FileSystem {
    pub(crate) fn named(name: &str) -> Option<Self> {
        [Self::Ext4, Self::Xfs].into_iter().find(|known| known.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}
