//! Keeps a routine change of leader from being reported as a loss of quorum.

use std::time::{Duration, Instant};

use gemel_cluster::raft::Leadership;

/// The last leader that this member knew, and until when.
#[derive(Default)]
pub(super) struct LastLeader(Option<(Leadership, Instant)>);

impl LastLeader {
    /// The leadership for the status, which names the former leader during a short election.
    ///
    /// A member that loses contact stays in its term, because of pre-voting, so that loss is reported at once.
    pub(super) fn report(&mut self, current: Leadership, now: Instant) -> Leadership {
        match self.0 {
            _ if current.leader.is_some() => self.0 = Some((current, now)),
            Some((last, seen_at)) if current.term > last.term && now - seen_at < ELECTION_GRACE => {
                return Leadership { may_decide: false, ..last };
            }
            _ => self.0 = None,
        }
        current
    }
}

/// An election takes one round trip and a few syncs of the log.
const ELECTION_GRACE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::raft::MemberId;

    const LED: Leadership = Leadership { term: 4, leader: Some(MemberId(1)), may_decide: true };
    const CUT_OFF: Leadership = Leadership { term: 4, leader: None, may_decide: false };
    const ELECTING: Leadership = Leadership { term: 5, ..CUT_OFF };

    #[test]
    fn an_election_is_reported_only_if_it_lasts() {
        let (mut last, now) = (LastLeader::default(), Instant::now());
        assert_eq!(last.report(LED, now), LED);
        assert_eq!(last.report(ELECTING, now + ELECTION_GRACE / 2), Leadership { may_decide: false, ..LED });
        assert_eq!(last.report(ELECTING, now + ELECTION_GRACE), ELECTING);
    }

    #[test]
    fn a_lost_leader_is_reported_at_once_and_not_named_again() {
        let (mut last, now) = (LastLeader::default(), Instant::now());
        for leadership in [ELECTING, LED, CUT_OFF, ELECTING] {
            assert_eq!(last.report(leadership, now), leadership);
        }
    }
}
