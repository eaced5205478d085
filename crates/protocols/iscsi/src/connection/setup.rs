//! What a driver can add to a login and to the admission of its session.

use super::throttling::CountedLun;
use super::{Connection, Phase, fairness};
use crate::policy::Credentials;
use crate::sessions::Tsih;
use gemel_base::runtime::Instant;
use gemel_throttle::Throttle;

impl Connection {
    /// The credentials that the login of the requested session has used.
    pub fn used_credentials(&self) -> Option<&Credentials> {
        let Phase::Admission(admission) = &self.phase else { return None };
        admission.completed.credentials.as_ref()
    }

    /// Gives the requested session its throttle, before it is admitted.
    pub fn set_throttle(&mut self, throttle: Throttle, counted_lun: CountedLun) {
        if let Phase::Admission(admission) = &mut self.phase {
            admission.basis.throttle = Some((throttle, counted_lun));
        }
    }

    /// Like [`Connection::admit_session`], for a target with several LUNs.
    pub fn admit_session_with_luns(&mut self, tsih: Tsih, now: Instant) {
        if let Phase::Admission(admission) = &mut self.phase {
            admission.basis.has_luns = true;
            admission.basis.settings.queue_depth = fairness::SHARED_DEPTH;
        }
        self.admit_session(tsih, now);
    }
}
