//! What a driver can add to a login and to the admission of its session.

use std::rc::Rc;

use super::throttling::CountedLun;
use super::{Connection, Phase, fairness};
use crate::policy::{Credentials, PolicyHistory};
use crate::sessions::Tsih;
use gemel_base::runtime::Instant;
use gemel_throttle::Throttle;

/// The optional steps. A trait, because the frozen library exports [`Connection`].
pub trait SessionSetup {
    /// Lets the login use the history of its policy. Call it before anything is received.
    fn set_history(&mut self, history: Rc<dyn PolicyHistory>);
    /// The credentials that the login of the requested session has used.
    fn used_credentials(&self) -> Option<&Credentials>;
    /// Gives the requested session its throttle, before it is admitted.
    fn set_throttle(&mut self, throttle: Throttle, counted_lun: CountedLun);
    /// Like [`Connection::admit_session`], for a target with several LUNs.
    fn admit_session_with_luns(&mut self, tsih: Tsih, now: Instant);
}

impl SessionSetup for Connection {
    fn set_history(&mut self, history: Rc<dyn PolicyHistory>) {
        if let Phase::Login(phase) = &mut self.phase {
            phase.login.context.history = Some(history);
        }
    }

    fn used_credentials(&self) -> Option<&Credentials> {
        let Phase::Admission(admission) = &self.phase else { return None };
        admission.completed.credentials.as_ref()
    }

    fn set_throttle(&mut self, throttle: Throttle, counted_lun: CountedLun) {
        if let Phase::Admission(admission) = &mut self.phase {
            admission.basis.throttle = Some((throttle, counted_lun));
        }
    }

    fn admit_session_with_luns(&mut self, tsih: Tsih, now: Instant) {
        if let Phase::Admission(admission) = &mut self.phase {
            admission.basis.has_luns = true;
            admission.basis.settings.queue_depth = fairness::SHARED_DEPTH;
        }
        self.admit_session(tsih, now);
    }
}
