//! Revocation of administrator certificates.
//!
//! Revocation is by name and permanent, so a new identity needs a new name. It cannot lock administrators out, because
//! root on a node needs no certificate.

use super::{ControlState, Outcome, Rejection};
use crate::name::NodeName;

impl ControlState {
    /// Whether the identities with this name are revoked.
    pub fn is_revoked(&self, administrator: &str) -> bool {
        self.revoked_administrators.iter().any(|name| name.as_str() == administrator)
    }

    pub fn revoked_administrators(&self) -> impl Iterator<Item = &NodeName> {
        self.revoked_administrators.iter()
    }

    pub(super) fn revoke_administrator(&mut self, name: NodeName) -> Result<Outcome, Rejection> {
        if self.revoked_administrators.contains(&name) {
            return Ok(Outcome::Unchanged);
        }
        if self.revoked_administrators.len() >= MAX_REVOKED {
            return Err(Rejection::LimitReached { what: "revoked-administrators", limit: MAX_REVOKED });
        }
        self.revoked_administrators.insert(name);
        Ok(Outcome::Changed)
    }
}

const MAX_REVOKED: usize = 1024;
