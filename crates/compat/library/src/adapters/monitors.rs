//! The tasks that watch a node through its `Control`, with reasons as text.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tonic::Status;

use crate::base::units::VolumeId;
use crate::cluster::name::AlertName;
use crate::convert::{convert, counterparts, wraps};
use crate::daemon::config::Config;
use crate::daemon::config::ups::UpsConfig;
use crate::daemon::control::{Control, Refusal};
use crate::daemon::event_log::{EventLog, EventReporter};
use crate::daemon::history::Activity;
use crate::daemon::peer_clients::PeerClients;
use crate::rpc::management::{AlertTest, ShutdownClusterResponse};
use gemel_control::control::attention;
use gemel_rpc::management as messages;

pub struct Alerts(pub(crate) Arc<gemel_control::alerts::Alerts>);

wraps!(Alerts, shared Arc<gemel_control::alerts::Alerts>);

impl Alerts {
    #[must_use]
    pub fn new(
        control: Arc<Control>,
        log: EventLog,
        events: EventReporter,
        console: Option<String>,
    ) -> Arc<Self> {
        convert(gemel_control::alerts::Alerts::new(convert(control), log, events, console))
    }

    pub async fn run(self: Arc<Self>) {
        self.0.clone().run(Box::new(|| Box::pin(std::future::ready(None)))).await;
    }

    pub async fn test(&self, name: &str) -> Result<Vec<AlertTest>, Refusal> {
        self.0.test(name).await.map_err(convert)
    }

    #[must_use]
    pub fn delivery(&self, name: &AlertName) -> Delivery {
        convert(self.0.delivery(name))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Delivery {
    pub delivered_ms: u64,
    pub trouble: String,
}

counterparts!(struct Delivery = gemel_control::alerts::Delivery, {
    delivered_ms, trouble,
});

pub struct History(pub(crate) Arc<gemel_control::history::History>);

wraps!(History, shared Arc<gemel_control::history::History>);

impl History {
    #[must_use]
    pub fn open(state_dir: &Path) -> Self {
        convert(gemel_control::history::History::open(state_dir))
    }

    pub async fn run(self: Arc<Self>, control: Arc<Control>) {
        super::on_one_thread(move || self.0.clone().run(convert(control))).await;
    }

    #[must_use]
    pub fn activity(&self, node: &str) -> Activity {
        self.0.activity(node)
    }
}

pub struct Power(pub(crate) gemel_control::power::Power);

wraps!(Power, gemel_control::power::Power);

impl Power {
    #[must_use]
    pub fn new(
        config: UpsConfig,
        control: Arc<Control>,
        others: Option<Arc<PeerClients>>,
        events: EventReporter,
    ) -> Self {
        convert(gemel_control::power::Power::new(config, convert(control), convert(others), events))
    }

    pub async fn run(self) {
        self.0.run().await;
    }
}

#[derive(Clone, Debug)]
pub struct PowerReport(pub(crate) gemel_control::power::PowerReport);

wraps!(PowerReport, gemel_control::power::PowerReport);

impl PowerReport {
    #[must_use]
    pub fn message(&self) -> messages::Power {
        self.0.message()
    }

    #[must_use]
    pub fn matter(&self, node: &str) -> Option<PowerAlert> {
        convert(self.0.matter(node))
    }
}

pub struct PowerAlert {
    pub is_silence: bool,
    pub is_error: bool,
    pub message: String,
    pub action: String,
}

counterparts!(struct PowerAlert = gemel_control::power::PowerAlert, {
    is_silence, is_error, message, action,
});

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    pub volume: VolumeId,
    pub name: String,
    pub used_bytes: u64,
    pub quota_bytes: u64,
}

counterparts!(struct QuotaUse = gemel_control::control::quotas::QuotaUse, {
    volume, name, used_bytes, quota_bytes,
});

impl QuotaUse {
    #[must_use]
    pub fn percent(&self) -> u8 {
        self.to_product().percent()
    }

    #[must_use]
    pub fn message(&self) -> String {
        convert(self.to_product().message())
    }

    fn to_product(&self) -> gemel_control::control::quotas::QuotaUse {
        convert(Self { name: self.name.clone(), ..*self })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    File,
    Unknown(String),
    Good(String),
    Failing(String),
}

counterparts!(enum Health = gemel_node::disk_health::Health, {
    File, Unknown(a), Good(a), Failing(a),
});

impl Health {
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Unknown(_) => "unknown",
            Self::Good(_) => "good",
            Self::Failing(_) => "failing",
        }
    }

    #[must_use]
    pub fn detail(&self) -> &str {
        match self {
            Self::File => "",
            Self::Unknown(detail) | Self::Good(detail) | Self::Failing(detail) => detail,
        }
    }
}

pub type HealthByPath = BTreeMap<String, Health>;

pub async fn watch_disks(control: Arc<Control>, events: EventReporter, retires: bool) {
    super::on_one_thread(move || gemel_control::disk_health::run(convert(control), events, retires)).await;
}

pub async fn watch_pool(control: Arc<Control>, state_dir: PathBuf, events: EventReporter) {
    super::on_one_thread(move || gemel_control::pool_watch::run(convert(control), state_dir, events)).await;
}

pub async fn stop_cluster(
    control: &Control,
    others: Option<&PeerClients>,
    force: bool,
    power: bool,
) -> Result<ShutdownClusterResponse, Status> {
    gemel_control::cluster_stop::run(&control.0, others.map(|own| &own.0), force, power).await
}

pub async fn wait_until_needed(
    control: &Control,
    others: &PeerClients,
    config: &Config,
    events: &EventReporter,
) -> String {
    gemel_control::recreation_watch::wait_until_needed(&control.0, &others.0, config, events).await
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    NotServed,
    NotRedundant,
    MemberUnreachable,
    LinkLost,
    NoMajority,
    NoVote,
    VoteLost,
    Maintenance,
    StartedAfterStop,
    DiskOutOfService,
    DiskFailing,
    DiskNotEncrypted,
    DataUnrecoverable,
    DataServiceSilent,
    PoolOffline,
    PoolFilling,
    VolumeQuota,
    OnBattery,
    UpsSilent,
    HostsMayHoldStill,
    VolumesFound,
    DiskSlow,
    StateUnwritable,
    RecoveryStalled,
    SinglePath,
    ReplicationBehind,
    ReplicationFailed,
    ReplicationDiverged,
}

counterparts!(@enum Kind => attention::Kind, {
    NotServed, NotRedundant, MemberUnreachable, LinkLost, NoMajority, NoVote, VoteLost, Maintenance,
    StartedAfterStop, DiskOutOfService, DiskFailing, DiskNotEncrypted, DataUnrecoverable,
    DataServiceSilent, PoolOffline, PoolFilling, VolumeQuota, OnBattery, UpsSilent, HostsMayHoldStill,
    VolumesFound, DiskSlow, StateUnwritable, RecoveryStalled, SinglePath, ReplicationBehind,
    ReplicationFailed, ReplicationDiverged,
});

impl Kind {
    pub const ALL: [Self; 28] = [
        Self::NotServed,
        Self::NotRedundant,
        Self::MemberUnreachable,
        Self::LinkLost,
        Self::NoMajority,
        Self::NoVote,
        Self::VoteLost,
        Self::Maintenance,
        Self::StartedAfterStop,
        Self::DiskOutOfService,
        Self::DiskFailing,
        Self::DiskNotEncrypted,
        Self::DataUnrecoverable,
        Self::DataServiceSilent,
        Self::PoolOffline,
        Self::PoolFilling,
        Self::VolumeQuota,
        Self::OnBattery,
        Self::UpsSilent,
        Self::HostsMayHoldStill,
        Self::VolumesFound,
        Self::DiskSlow,
        Self::StateUnwritable,
        Self::RecoveryStalled,
        Self::SinglePath,
        Self::ReplicationBehind,
        Self::ReplicationFailed,
        Self::ReplicationDiverged,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        attention::Kind::name(convert(self))
    }

    #[must_use]
    pub fn is_any_led_to_by(event: &str) -> bool {
        attention::Kind::is_any_led_to_by(event)
    }
}
