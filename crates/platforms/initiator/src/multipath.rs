//! Commands for multipathd. A disk is registered by its WWID, so that the host's `find_multipaths` does not matter.

use std::path::Path;

use tokio::time::{Duration, Instant, sleep};

use crate::sysfs::{Map, mounts};
use crate::{HostError, Machine, POLL};
use gemel_client::Protocol;

impl Machine {
    /// Makes multipath claim a volume's paths from their first event on, so that nothing else does.
    pub(crate) async fn claim(&self, wwid: &str) -> Result<(), HostError> {
        self.run(&["multipath", "-a", wwid]).await.map(drop)
    }

    pub(crate) async fn unclaim(&self, wwid: &str) -> Result<(), HostError> {
        // It ends with 1 if the WWID is not registered.
        self.run_allowing(&["multipath", "-w", wwid], &[1]).await.map(drop)
    }

    /// Sends a command to multipathd.
    pub(crate) async fn multipathd(&self, words: &[&str]) -> Result<(), HostError> {
        let command = words.join(" ");
        let answer = self.run(&[&["multipathd"], words].concat()).await;
        match answer.map_err(|error| HostError::Local(format!("`multipathd {command}`: {error}")))?.trim() {
            "ok" => Ok(()),
            "blacklisted" => Err(HostError::Local(format!(
                "`multipathd {command}`: the blacklist in multipath.conf excludes it"
            ))),
            answer => Err(HostError::Local(format!("`multipathd {command}`: {answer}"))),
        }
    }

    /// Removes a volume's multipath device, if it has one. udev may have it open for a moment, so this tries for `timeout`.
    pub(crate) async fn remove_map(&self, wwid: &str, timeout: Duration) -> Result<(), HostError> {
        let deadline = Instant::now() + timeout;
        while let Some(map) = self.sysfs().map(wwid) {
            if is_mounted(&map)? {
                return Err(HostError::InUse(wwid.to_owned()));
            }
            let removed = match map.protocol {
                Protocol::Iscsi => self.run(&["multipath", "-f", &map.name]).await,
                Protocol::Nvme => self.run(&["dmsetup", "remove", &map.name]).await,
            };
            if self.sysfs().map(wwid).is_none() {
                break;
            }
            if Instant::now() >= deadline {
                let openers =
                    self.run(&["dmsetup", "info", "-c", "--noheadings", "-o", "open", &map.name]).await;
                return Err(match removed {
                    Err(error) if !openers.is_ok_and(|count| count.trim() != "0") => error,
                    _ => HostError::InUse(wwid.to_owned()),
                });
            }
            sleep(4 * POLL).await;
        }
        Ok(())
    }
}

/// A device file that is mounted on another file does not hold the device open, but would lead to the next device with its
/// number.
fn is_mounted(map: &Map) -> Result<bool, HostError> {
    let file = Path::new("/").join(&map.node);
    Ok(mounts()?
        .iter()
        .any(|mount| mount.device == map.number || (mount.kind == "devtmpfs" && mount.root == file)))
}
