//! The records of work that belongs to no single volume. Each kind has its own module.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::authority::AuthorityState;
use super::group::Groups;
use super::is_zero;
use super::job::{JobId, Pace};

/// The work in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Work {
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) groups: Groups,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) authority: AuthorityState,
    /// At most one for each kind and subject.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) paces: Vec<(JobId, Pace)>,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) third_site: super::third_site::ThirdSite,
    /// By a rising number.
    #[serde(skip_serializing_if = "is_zero", with = "super::shared_records")]
    pub(super) rosters: BTreeMap<u64, std::sync::Arc<super::roster::Roster>>,
}
