//! The host's side of NVMe/TCP. It needs the kernel's own multipath and authentication, and no nvme-cli.
//!
//! The kernel adds and removes a namespace whenever the array says so, and gives its device number to the next. So a volume is
//! attached as a linear device on top, which keeps that number, and which cannot be removed while it is open.

use std::net::SocketAddr;

use crate::attach::wait_for;
use crate::sessions::Chap;
use crate::sysfs::{self, Device, Session};
use crate::{Host, HostError, map_uuid};
use gemel_client::Protocol;
use gemel_client::models::Lun;

impl Host {
    /// Goes on after a portal has failed, and returns the first error.
    pub(crate) async fn connect_controllers(
        &self,
        subsystem: &str,
        portals: &[SocketAddr],
        keys: &Chap,
    ) -> Result<(), HostError> {
        if !gemel_base::nqn::is_valid(subsystem) || subsystem.contains(',') {
            return Err(HostError::Local(format!("the array has named the subsystem {subsystem:?}")));
        }
        let (host, id, Chap { incoming, outgoing }) =
            (&self.identity.initiator, self.identity.host_id(), keys);
        let mut outcome = Ok(());
        for portal in portals {
            let (ip, port) = (portal.ip(), portal.port());
            let options = format!(
                "transport=tcp,traddr={ip},trsvcid={port},nqn={subsystem},hostnqn={host},hostid={id},{SETTINGS},\
                 dhchap_secret={incoming},dhchap_ctrl_secret={outgoing}"
            );
            let connected = sysfs::write(self.machine.path(FABRICS), options).await;
            outcome = outcome.and(
                connected.map_err(|error| HostError::Local(format!("cannot connect to {portal}: {error}"))),
            );
        }
        outcome
    }

    /// Creates or resizes the linear device on a namespace.
    pub(crate) async fn assemble_linear(&self, lun: &Lun, path: &Device) -> Result<(), HostError> {
        let number = path.number().ok_or_else(|| HostError::Local("its namespace has gone".to_owned()))?;
        let (name, table) =
            (map_uuid(Protocol::Nvme, &lun.wwid), format!("0 {} linear {number} 0", lun.size_bytes / 512));
        let options =
            Vec::from_iter(["--table", &table].into_iter().chain(lun.read_only.then_some("--readonly")));
        match self.machine.sysfs().map(&lun.wwid) {
            None => {
                self.machine
                    .run(&[&["dmsetup", "create", &name, "--uuid", &name], &options[..]].concat())
                    .await?;
            }
            Some(map) if map.size_bytes != lun.size_bytes => {
                self.machine.run(&[&["dmsetup", "reload", &name], &options[..]].concat()).await?;
                self.machine.run(&["dmsetup", "resume", "--nolockfs", &name]).await?;
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Removes the path to a namespace that the array no longer has. A controller that is reconnecting would keep it, with the
    /// writes that are queued. So that controller is deleted, unless another disk depends on it.
    pub(crate) async fn forget_namespace(&self, session: &Session, path: &Device) -> Result<(), HostError> {
        let is_same = |other: &Device| other.name == path.name && other.wwid == path.wwid;
        if session.is_logged_in {
            path.rescan().await?;
            wait_for(|| !session.devices().iter().any(is_same)).await;
            return Ok(());
        }
        let paths = self.paths();
        let has_other_path = |device: &Device| {
            paths.iter().any(|(other, path)| other.is_logged_in && path.name == device.name)
        };
        if session
            .devices()
            .iter()
            .all(|device| is_same(device) || !device.is_used() || has_other_path(device))
        {
            session.delete_controller().await?;
        }
        Ok(())
    }
}

pub(crate) const FABRICS: &str = "/dev/nvme-fabrics";
/// As in docs/manual/hosts.md.
pub(crate) const SETTINGS: &str = "keep_alive_tmo=2,reconnect_delay=2,ctrl_loss_tmo=-1";
