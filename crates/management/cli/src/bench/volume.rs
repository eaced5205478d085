//! The benchmark's volume: checks it, creates it if it is temporary, grants access to it, and undoes all of that.

use std::time::{Duration, Instant};

use super::Bench;
use crate::client::Client;
use crate::error::CliError;
use crate::test_host::{self, POLL_INTERVAL, retry_request, unless_interrupted};
use gemel_rpc::management::{
    CreateVolumeRequest, DeleteVolumeRequest, DenyAccessRequest, GetVolumeRequest, NodeState, Pool,
    ReadVolumeRequest, Status, Volume, VolumeState,
};
use gemel_rpc::size::show as size;

impl Bench<'_> {
    /// Refuses what cannot work, before anything is changed.
    pub(super) async fn check(&mut self, status: &Status) -> Result<(), CliError> {
        let reason = if !self.is_temporary() {
            let is_offline = self.volume().await?.state() == VolumeState::Offline;
            is_offline.then(|| format!("volume {} is offline; see `gemel status`", self.volume))
        } else if self.arguments.size < MIN_SIZE_BYTES {
            return Err(CliError::Usage(format!("--size must be at least {}", size(MIN_SIZE_BYTES))));
        } else {
            let absent =
                status.nodes.iter().find(|node| !self.arguments.local && node.state() == NodeState::Down);
            absent.map(|node| format!("node {} is down, so nothing can be mirrored; use --local", node.name))
        };
        reason.map_or(Ok(()), |reason| Err(CliError::Refused(reason)))
    }

    /// Creates the volume if it is temporary, and gives the load generator access to it. Returns it with its target.
    pub(super) async fn prepare(&mut self, status: &Status) -> Result<(Volume, String), CliError> {
        if self.is_temporary() {
            let (size_bytes, local) = (self.arguments.size, self.arguments.local);
            let (name, primary) = (self.volume.clone(), self.arguments.primary.clone().unwrap_or_default());
            let request =
                CreateVolumeRequest { name, size_bytes, local, primary, ..CreateVolumeRequest::default() };
            // An empty volume takes no space, and the response tells which node has it.
            let created = self.client.create_volume(request).await?.into_inner();
            let mut pools = status.pools.iter().filter(|pool| !local || pool.node == created.primary);
            pools.try_for_each(|pool| check_space(pool, size_bytes))?;
            self.wait_until_ready().await?;
        }
        let target = test_host::allow(&mut self.client, &self.initiator, &self.volume).await?;
        Ok((self.volume().await?, target))
    }

    pub(super) async fn volume(&mut self) -> Result<Volume, CliError> {
        Ok(self.client.get_volume(GetVolumeRequest { name: self.volume.clone() }).await?.into_inner())
    }

    async fn wait_until_ready(&mut self) -> Result<(), CliError> {
        let began = Instant::now();
        while began.elapsed() < TIMEOUT {
            let volume = self.volume().await?;
            let is_local = volume.mirrored == Some(false) || self.arguments.local;
            if volume.state() == VolumeState::InSync || is_local && volume.state() != VolumeState::Offline {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(CliError::refused("the temporary volume is not in sync; see `gemel status`"))
    }

    /// The share of the first `range_bytes` that holds data, estimated from a hundred blocks.
    pub(super) async fn written_percent(&mut self, range_bytes: u64) -> Result<u32, CliError> {
        let mut percent = 0;
        for sample in 1..=100_u64 {
            // Multiples of the golden ratio spread evenly, and follow no regular pattern of the data.
            let fraction = u128::from(sample.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let from = ((fraction * u128::from(range_bytes / BLOCK_BYTES)) >> 64) as u64 * BLOCK_BYTES;
            let (volume, end) = (self.volume.clone(), from + BLOCK_BYTES);
            let request =
                ReadVolumeRequest { volume, from, end, ranges_only: true, ..ReadVolumeRequest::default() };
            let (mut pieces, mut is_mapped) = (self.client.read_volume(request).await?.into_inner(), false);
            while let Some(piece) = pieces.message().await? {
                is_mapped |= piece.mapped;
            }
            percent += u32::from(is_mapped);
        }
        Ok(percent)
    }

    /// Undoes the benchmark's changes. If this fails or is interrupted, the error says what is left to clean up.
    pub(super) async fn clean_up(&self) -> Result<(), CliError> {
        let removed = unless_interrupted("interrupted", self.try_clean_up()).await;
        removed.map_err(|error| {
            let (volume, initiator) = (&self.volume, test_host::entry(&self.initiator));
            let first = if self.is_temporary() {
                format!("run: gemel volume delete {volume} --force")
            } else {
                format!("run: gemel access deny {volume} {initiator}")
            };
            CliError::Refused(format!(
                "the benchmark could not clean up ({error}); {first}; {}",
                test_host::removal(&self.initiator)
            ))
        })
    }

    async fn try_clean_up(&self) -> Result<(), CliError> {
        let remove = async |mut client: Client| {
            let volume = self.volume.clone();
            if self.is_temporary() {
                let request = DeleteVolumeRequest { name: volume, force: true, purge: true, deferred: false };
                client.delete_volume(request).await.map(drop)
            } else {
                let request = DenyAccessRequest {
                    volume,
                    initiator: test_host::entry(&self.initiator),
                    release_lun: false,
                };
                client.deny_access(request).await.map(drop)
            }
        };
        retry_request(self.endpoints, TIMEOUT, remove).await?;
        test_host::remove(self.endpoints, TIMEOUT, &self.initiator).await
    }
}

/// Leaves half of the pool's free space to the hosts.
fn check_space(pool: &Pool, size_bytes: u64) -> Result<(), CliError> {
    let free_bytes = pool.capacity_bytes.saturating_sub(pool.used_bytes);
    if size_bytes <= free_bytes / 2 {
        return Ok(());
    }
    Err(CliError::Refused(format!(
        "the pool of node {} has {} free, and the benchmark uses at most half of that: choose a smaller --size",
        pool.node,
        size(free_bytes)
    )))
}

const BLOCK_BYTES: u64 = 4096;
/// Room for the largest commands at their queue depth.
const MIN_SIZE_BYTES: u64 = 8 << 20;
/// The timeout for a new volume to become ready, and for each step of the cleanup.
const TIMEOUT: Duration = Duration::from_secs(30);
