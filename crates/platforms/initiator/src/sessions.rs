//! Logs in and out, by either protocol.
//!
//! The host chooses its own secrets, for both directions. It keeps them while it has a session, because that logs in again with
//! what it had. Otherwise it takes new ones, so they need not be stored.

use std::net::SocketAddr;

use serde_json::json;

use crate::sysfs::{Device, Session};
use crate::{Host, HostError, lock};
use gemel_base::dhchap_key::DhchapKey;
use gemel_client::models::HostLuns;
use gemel_client::{Method, Protocol};

pub(crate) struct Chap {
    /// With which the host proves who it is.
    pub(crate) incoming: String,
    /// With which the target does.
    pub(crate) outgoing: String,
}

impl Chap {
    pub(crate) fn random(protocol: Protocol) -> Result<Self, HostError> {
        let mut bytes = [0; 64];
        getrandom::fill(&mut bytes)
            .map_err(|error| HostError::Local(format!("no random numbers: {error}")))?;
        let secret = |bytes: &[u8]| match protocol {
            Protocol::Iscsi => hex::encode(&bytes[..16]),
            Protocol::Nvme => DhchapKey { hash: 1, bytes: bytes.to_vec() }.to_text(),
        };
        Ok(Self { incoming: secret(&bytes[..32]), outgoing: secret(&bytes[32..]) })
    }
}

impl Host {
    /// Logs in at those of the portals that have no session. A session that has failed restores itself.
    pub(crate) async fn log_in(&self, target: &str, portals: &[SocketAddr]) -> Result<(), HostError> {
        let missing = |sessions: &[Session]| {
            let has = |portal| {
                sessions.iter().any(|session| session.target == target && session.portal == Some(portal))
            };
            Vec::from_iter(portals.iter().copied().filter(|portal| !has(*portal)))
        };
        if missing(&self.sessions()).is_empty() {
            return Ok(());
        }
        let _lock = self.lock("sessions").await?;
        let sessions = self.sessions();
        let missing = missing(&sessions);
        if missing.is_empty() {
            return Ok(());
        }
        let chap = match sessions.iter().find_map(Session::chap) {
            Some(chap) => chap,
            None => {
                self.check_alone(&self.luns().await?)?;
                Chap::random(self.protocol)?
            }
        };
        if !sessions.iter().any(|session| session.target == target && session.is_logged_in) {
            self.set_chap(&chap).await?;
        }
        match self.protocol {
            Protocol::Iscsi => self.log_in_iscsi(target, &missing, &chap).await,
            Protocol::Nvme => self.connect_controllers(target, &missing, &chap).await,
        }
    }

    /// Logs out of the targets of which the host has no disk, unless a disk is being attached.
    pub(crate) async fn log_out_if_unused(&self) -> Result<(), HostError> {
        let Some(_users) = self.try_lock(lock::USERS)? else { return Ok(()) };
        let sessions = self.sessions();
        let is_used = |target: &String| {
            sessions
                .iter()
                .any(|session| session.target == *target && session.devices().iter().any(Device::is_used))
        };
        for session in sessions.iter().filter(|session| !is_used(&session.target)) {
            tracing::debug!(session.id, session.target, "logging out");
            match self.protocol {
                Protocol::Iscsi => self.log_out_iscsi(session).await?,
                Protocol::Nvme => session.delete_controller().await?,
            }
        }
        Ok(())
    }

    pub(crate) async fn set_chap(&self, chap: &Chap) -> Result<(), HostError> {
        let host = &self.identity.host;
        let secrets = json!({
            "incoming": { "user": host, "secret": chap.incoming },
            "outgoing": { "user": TARGET_USER, "secret": chap.outgoing },
        });
        Ok(self.client.request(Method::PUT, format!("chap/host:{host}")).body(secrets).run().await?)
    }

    /// New secrets would lock out another machine that has the same name.
    fn check_alone(&self, luns: &HostLuns) -> Result<(), HostError> {
        match luns.sessions {
            0 => Ok(()),
            _ => Err(HostError::Local(format!(
                "another machine is logged in as host {}: give this one another name",
                self.identity.host
            ))),
        }
    }
}

pub(crate) const TARGET_USER: &str = "gemel";
