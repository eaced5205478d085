//! Makes a host see the present sizes of the disks that an administrator has mapped to it.

use std::collections::{BTreeMap, BTreeSet};

use crate::sysfs::Device;
use crate::{HostError, Machine};
use gemel_client::Protocol;

impl Machine {
    /// Returns the size of each disk by its WWID.
    ///
    /// # Errors
    /// The first failure, after all disks were tried.
    pub async fn rescan(&self) -> Result<BTreeMap<String, u64>, HostError> {
        let mut sizes = Vec::new();
        for wwid in BTreeSet::from_iter(self.working_paths().filter_map(|path| path.wwid)) {
            sizes.push(self.rescan_disk(&wwid).await.map(|size_bytes| (wwid, size_bytes)));
        }
        sizes.into_iter().collect()
    }

    pub(crate) async fn rescan_disk(&self, wwid: &str) -> Result<u64, HostError> {
        let mut size_bytes = 0;
        for path in Vec::from_iter(self.working_paths().filter(|path| path.wwid.as_deref() == Some(wwid))) {
            path.rescan().await?;
            size_bytes = size_bytes.max(path.size_bytes());
        }
        match self.sysfs().map(wwid) {
            Some(map)
                if map.protocol == Protocol::Iscsi && size_bytes > 0 && map.size_bytes != size_bytes =>
            {
                // Multipath needs one size on all paths. The service finds a path that is down again when it returns.
                let all =
                    self.sysfs().all_sessions().into_iter().filter(|(session, _)| !session.is_logged_in);
                for path in Vec::from_iter(
                    all.flat_map(|(session, _)| session.devices())
                        .filter(|path| path.wwid.as_deref() == Some(wwid)),
                ) {
                    if let Some(name) = path.name.as_ref().filter(|name| map.paths.contains(name)) {
                        self.multipathd(&["del", "path", name]).await?;
                    }
                }
                self.multipathd(&["resize", "map", &map.name]).await.map(|()| size_bytes)
            }
            Some(map) => Ok(map.size_bytes),
            None => Ok(size_bytes),
        }
    }

    fn working_paths(&self) -> impl Iterator<Item = Device> {
        let sessions = self.sysfs().all_sessions().into_iter().filter(|(session, _)| session.is_logged_in);
        sessions.flat_map(|(session, _)| session.devices()).filter(Device::is_running)
    }
}
