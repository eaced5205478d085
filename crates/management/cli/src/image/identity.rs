//! Ties a transfer to one volume and to particular snapshots.
//!
//! Nodes take names, and a name can pass to another volume or snapshot between two streams. A volume is known by its
//! WWID, and a snapshot by the millisecond in which it was taken.

use std::sync::{Arc, OnceLock};

use tonic::Status;

use crate::client::Client;
use gemel_rpc::management::{GetVolumeRequest, ListSnapshotsRequest};

/// A volume, and those of its snapshots that a transfer reads. Clones share what was pinned.
#[derive(Clone)]
pub struct Identity {
    wwid: String,
    snapshots: Vec<String>,
    pinned: Arc<OnceLock<Vec<(String, u64)>>>,
}

impl Identity {
    /// Empty snapshot names are left out.
    pub fn new(wwid: &str, snapshots: &[&str]) -> Self {
        let snapshots = snapshots.iter().filter(|name| !name.is_empty()).map(|&name| name.to_owned());
        Self { wwid: wwid.to_owned(), snapshots: snapshots.collect(), pinned: Arc::default() }
    }

    /// The first call fixes which snapshots the names mean.
    pub async fn pin(&self, client: &Client, volume: &str) -> Result<(), Status> {
        if self.pinned.get().is_none() {
            let _ = self.pinned.set(self.taken_ms(client, volume).await?);
        }
        Ok(())
    }

    /// Fails unless the names still mean the same. Then they did so for every stream that was opened since [`Self::pin`].
    pub async fn confirm(&self, client: &Client, volume: &str) -> Result<(), Status> {
        if self.present_name(client).await? != volume {
            return Err(Status::not_found(format!("volume {volume} was renamed meanwhile: try again")));
        }
        let found = self.taken_ms(client, volume).await?;
        match self.pinned.get().into_iter().flatten().find(|pinned| !found.contains(pinned)) {
            Some((name, _)) => Err(Status::not_found(format!(
                "snapshot {volume}@{name} was deleted or replaced during the transfer: start again"
            ))),
            None => Ok(()),
        }
    }

    /// Gives `name` the volume's present name. Returns whether that is another one.
    pub async fn follow_rename(&self, client: &Client, name: &mut String) -> bool {
        self.present_name(client).await.is_ok_and(|found| std::mem::replace(name, found) != *name)
    }

    async fn present_name(&self, client: &Client) -> Result<String, Status> {
        let request = GetVolumeRequest { name: self.wwid.clone() };
        Ok(client.clone().get_volume(request).await?.into_inner().name)
    }

    async fn taken_ms(&self, client: &Client, volume: &str) -> Result<Vec<(String, u64)>, Status> {
        if self.snapshots.is_empty() {
            return Ok(Vec::new());
        }
        let request = ListSnapshotsRequest { volume: volume.to_owned(), ..Default::default() };
        let listed = client.clone().list_snapshots(request).await?.into_inner().snapshots;
        let wanted = listed.into_iter().filter(|snapshot| self.snapshots.contains(&snapshot.name));
        Ok(wanted.map(|snapshot| (snapshot.name, snapshot.taken_ms)).collect())
    }
}
