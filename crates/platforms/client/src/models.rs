//! The fields of the API's answers that hosts and drivers use. `proto/management.proto` describes them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize)]
pub struct Caller {
    pub name: String,
    pub role: String,
    pub scope: String,
    pub cluster_uuid: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Capacity {
    pub available_bytes: u64,
    pub max_volume_bytes: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Volume {
    pub id: u32,
    pub name: String,
    pub wwid: String,
    pub size_bytes: u64,
    pub state: String,
    pub trouble: String,
    pub mirrored: bool,
    pub description: String,
    pub protocol: String,
    pub labels: BTreeMap<String, String>,
    pub policies: Vec<String>,
    pub snapshot_export: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Volumes {
    pub volumes: Vec<Volume>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Allocation {
    pub formatting: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Snapshot {
    pub volume: String,
    pub name: String,
    pub taken_ms: u64,
    pub kind: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Snapshots {
    pub snapshots: Vec<Snapshot>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct AccessEntry {
    pub volume: String,
    pub initiator: String,
    pub read_only: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub struct AccessEntries {
    pub entries: Vec<AccessEntry>,
}

/// The answer to granting access.
#[derive(Clone, Debug, Deserialize)]
pub struct Allowed {
    pub wwid: String,
}

/// The answer to revoking access.
#[derive(Clone, Debug, Deserialize)]
pub struct Denied {
    pub still_allowed_by: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct HostLuns {
    pub target: String,
    pub luns: Vec<Lun>,
    pub retired: Vec<RetiredLun>,
    pub portals: Vec<Portal>,
    pub sessions: u32,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Lun {
    pub lun: u16,
    pub volume: String,
    pub wwid: String,
    pub size_bytes: u64,
    pub read_only: bool,
    pub nodes: Vec<String>,
    pub missing_nodes: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct RetiredLun {
    pub lun: u16,
    pub wwid: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Portal {
    pub node: String,
    pub address: std::net::SocketAddr,
    pub prefix: Option<u8>,
    pub preferred: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Checks {
    pub cluster: String,
    pub time_ms: u64,
    pub checks: Vec<Check>,
    pub measurements: Vec<Measurement>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Check {
    pub name: String,
    pub state: u8,
    pub problems: Vec<String>,
    pub notices: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Measurement {
    pub check: String,
    pub name: String,
    pub about: String,
    pub value: u64,
    pub warning: Option<u64>,
    pub critical: Option<u64>,
}
