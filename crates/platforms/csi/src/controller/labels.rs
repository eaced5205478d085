//! The labels that describe a volume's claim ([`gemel_rpc::claims`]). They reach a third site with the volume, where the claim
//! can be created again from them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use tonic::Status;

use super::Controller;
use crate::access::Access;
use crate::errors::api;
use crate::proto::{CapacityRange, Mode};
use gemel_client::Method;
use gemel_client::models::Volume;
use gemel_rpc::claims;

pub(super) type Labels = BTreeMap<&'static str, String>;

impl Controller {
    /// Records the protocol of a volume that has been published, and what an earlier release has not recorded.
    pub(super) async fn label_published(&self, id: &str, access: &Access) -> Result<(), Status> {
        let (volume, mut labels) = (self.volume(id).await?, of_access(std::slice::from_ref(access)));
        let claim = volume
            .description
            .strip_prefix(claims::DESCRIPTION_PREFIX)
            .filter(|claim| !claim.contains([' ', ',']));
        if let Some((namespace, name)) = claim.and_then(|claim| claim.split_once('/')) {
            labels.extend(of_claim(namespace, name));
        }
        labels.retain(|key, _| !volume.labels.contains_key(*key));
        labels.insert(claims::PROTOCOL, volume.protocol.clone());
        self.label(&volume, labels).await
    }

    /// Sets the labels that differ. A volume that cannot have them works without.
    pub(super) async fn label(&self, volume: &Volume, mut labels: Labels) -> Result<(), Status> {
        labels.retain(|key, value| volume.labels.get(*key) != Some(&*value));
        if labels.is_empty() {
            return Ok(());
        }
        let request = self.client.request(Method::PATCH, format!("volumes/{}", volume.wwid));
        match request.body(json!({ "labels": labels })).run().await {
            Err(error) if error.code() == TOO_MANY || error.status() == Some(400) => {
                tracing::warn!(volume = volume.name, %error, "cannot record the claim in the volume's labels");
                Ok(())
            }
            set => set.map_err(api),
        }
    }
}

pub(super) fn of_claim(namespace: &str, name: &str) -> Labels {
    let (first, rest) = name.split_at_checked(claims::CLAIM_CHARS).unwrap_or((name, ""));
    of([(claims::NAMESPACE, namespace), (claims::CLAIM, first), (claims::CLAIM_REST, rest)])
}

pub(super) fn of_access(all: &[Access]) -> Labels {
    let modes = BTreeSet::from_iter(all.iter().map(|access| match access.mode {
        Mode::SingleNodeSingleWriter => "ReadWriteOncePod",
        Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly => "ReadOnlyMany",
        Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter => "ReadWriteMany",
        Mode::Unknown | Mode::SingleNodeWriter | Mode::SingleNodeMultiWriter => "ReadWriteOnce",
    }));
    let mount = all.iter().find_map(|access| access.mount.as_ref());
    of([
        (claims::ACCESS_MODES, Vec::from_iter(modes).join(" ").as_str()),
        (claims::VOLUME_MODE, if mount.is_some() { "Filesystem" } else { "Block" }),
        (claims::FILE_SYSTEM, mount.and_then(|mount| mount.file_system).map_or("", |kind| kind.name())),
    ])
}

pub(super) fn of_size(range: CapacityRange) -> Labels {
    Labels::from_iter(
        (range.required_bytes > 0).then(|| (claims::REQUESTED_BYTES, range.required_bytes.to_string())),
    )
}

/// The size that the volume's claim asks for. An earlier release has not recorded it, and has rounded a decimal size up to
/// whole blocks.
pub(super) fn requested_bytes(volume: &Volume) -> u64 {
    let recorded = volume.labels.get(claims::REQUESTED_BYTES).and_then(|bytes| bytes.parse().ok());
    let excess_bytes = Some(volume.size_bytes % 1_000_000).filter(|bytes| *bytes < 4096).unwrap_or(0);
    recorded.unwrap_or(volume.size_bytes - excess_bytes).min(volume.size_bytes)
}

fn of(pairs: [(&'static str, &str); 3]) -> Labels {
    pairs
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| (key, value.to_owned()))
        .collect()
}

/// The array's code for a volume that has no room for another label.
pub(super) const TOO_MANY: &str = "cluster-limit-reached";
