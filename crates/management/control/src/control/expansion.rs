//! Pool expansion and the volumes' tier policies: validates the requests, and converts the data plane's answers to
//! protocol messages. The data plane decides whether the disks are suitable.

use super::disks::absolute;
use super::{Control, Refusal};
use gemel_cluster::state::format::TIERING_FORMAT;
use gemel_cluster::state::tier::Tier;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{ControlState, Rejection};
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::{EngineReport, ExpandRequest, FastTierReport, Request};
use gemel_rpc::management as messages;

impl Control {
    /// Expands the pool, or only plans that.
    ///
    /// `peer` is the other node's pool, if there is another node and it is reachable.
    pub async fn expand_pool(
        &self,
        request: messages::ExpandPoolRequest,
        peer: Option<messages::Pool>,
    ) -> Result<messages::PoolExpansion, Refusal> {
        let wanted = ExpandRequest {
            paths: request.paths.iter().map(|path| absolute(path)).collect::<Result<_, _>>()?,
            is_fast: request.fast,
            force: request.force,
            is_dry_run: request.dry_run,
        };
        let _change_lock = self.change_lock().await;
        let plan = self.engine.ask(|reply| Request::ExpandPool(wanted, reply)).await?;
        let limiting = peer.filter(|pool| pool.limits(plan.capacity_bytes.1)).unwrap_or_default();
        Ok(messages::PoolExpansion {
            node: self.node.to_string(),
            dry_run: request.dry_run,
            disks_before: plan.disks.0,
            disks_after: plan.disks.1,
            fast_disks_before: plan.fast_disks.0,
            fast_disks_after: plan.fast_disks.1,
            capacity_before_bytes: plan.capacity_bytes.0,
            capacity_after_bytes: plan.capacity_bytes.1,
            fast_before_bytes: plan.fast_bytes.0,
            fast_after_bytes: plan.fast_bytes.1,
            restripe_bytes: plan.restripe_bytes,
            unused_bytes: plan.unused_bytes,
            moves_map: plan.moves_map,
            raises_format: plan.raises_format,
            limiting_node: limiting.node,
            limiting_capacity_bytes: limiting.capacity_bytes,
        })
    }

    /// Parses the tier policy of a request, and checks that all members support it. `None` if there is nothing to set:
    /// the text is empty, or it is `auto` in a cluster that knows no other policy yet.
    pub(crate) fn requested_tier(&self, text: &str) -> Result<Option<Tier>, Refusal> {
        if text.is_empty() {
            return Ok(None);
        }
        let tier = text.parse::<Tier>().map_err(|error| Refusal::Invalid(error.to_message().into()))?;
        match self.look(ControlState::format) {
            TIERING_FORMAT.. => Ok(Some(tier)),
            _ if tier == Tier::Auto => Ok(None),
            present => Err(Rejection::NewerFormat { needed: TIERING_FORMAT, present }.into()),
        }
    }

    /// Why a volume's tier policy has no effect on this node. Empty if it has, or if the volume is not stored here.
    pub(super) fn tier_note(&self, record: &VolumeRecord, report: &EngineReport) -> Message {
        let is_stored_here = record.redundancy == Redundancy::Mirrored || record.primary == self.node;
        let lacks_fast_tier = !report.is_silent && report.pool.fast_tier.is_none();
        if record.tier != Tier::Auto && is_stored_here && lacks_fast_tier {
            message!("volume-tier-without-fast-tier", node = self.node)
        } else {
            Message::default()
        }
    }
}

/// The protocol message for a pool's fast tier.
pub(super) fn fast_tier_message(tier: FastTierReport) -> messages::FastTier {
    let read_bytes = tier.fast_read_bytes.saturating_add(tier.capacity_read_bytes);
    messages::FastTier {
        capacity_bytes: tier.capacity_bytes,
        used_bytes: tier.used_bytes,
        writable: tier.is_writable,
        fast_read_bytes: tier.fast_read_bytes,
        capacity_read_bytes: tier.capacity_read_bytes,
        hit_percent: gemel_rpc::pool::percent(tier.fast_read_bytes, read_bytes),
        promoted_bytes: tier.promoted_bytes,
        demoted_bytes: tier.demoted_bytes,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use gemel_node::config::Config;
    use gemel_node::engine::{EngineHandle, ExpansionPlan};
    use gemel_node::event_log;
    use gemel_node::internal_requests::InternalRequest;
    use gemel_node::state_directory::StateDirectory;
    use gemel_store_api::pool::TierPolicy;

    /// Runs `test` on a single node without a fast tier. Returns the tier policies that its data plane received.
    fn on_a_node(test: impl AsyncFnOnce(&Control)) -> Vec<TierPolicy> {
        let place = tempfile::tempdir().unwrap();
        let records = Arc::new(StateDirectory::open(place.path()).unwrap());
        let (events, log, _writer) = event_log::open(records.clone(), 10).unwrap();
        let text = "node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\", \"/dev/y\"]\n";
        let config = Config::parse(Path::new("gemeld.toml"), text).unwrap();
        let (engine, mut requests) = EngineHandle::channel();
        let control = Control::open(&config, records, engine, (events, log), None).unwrap();
        let mut policies = Vec::new();
        let data_plane = async {
            while let Some(request) = requests.recv().await {
                match request {
                    Request::Report(reply) => drop(reply.send(Ok(Box::default()))),
                    Request::Internal(InternalRequest::Outlook(reply)) => {
                        drop(reply.send(Ok(Default::default())))
                    }
                    Request::Inventory(reply) => drop(reply.send(Ok(None))),
                    Request::OpenVolume(spec, reply) => {
                        policies.push(spec.tier);
                        drop(reply.send(Ok(())));
                    }
                    Request::SetTierPolicy(_, policy, reply) => {
                        policies.push(policy);
                        drop(reply.send(Ok(())));
                    }
                    Request::SetLimits(.., reply) => drop(reply.send(Ok(()))),
                    Request::ExpandPool(_, reply) => {
                        let plan = ExpansionPlan { capacity_bytes: (1000, 2000), ..ExpansionPlan::default() };
                        drop(reply.send(Ok(plan)));
                    }
                    _ => {}
                }
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            tokio::select! {
                () = test(&control) => {}
                () = data_plane => panic!("the request queue was closed"),
            }
        });
        // The same policy may be sent again.
        policies.dedup();
        policies
    }

    #[test]
    fn an_expansion_says_whether_the_other_pool_limits() {
        on_a_node(async |control| {
            for (capacity_bytes, limiting) in [(1000, ("b", 1000)), (1990, ("", 0)), (3000, ("", 0))] {
                let peer = messages::Pool { node: "b".to_owned(), capacity_bytes, ..Default::default() };
                let plan = control.expand_pool(Default::default(), Some(peer)).await.unwrap();
                assert_eq!((plan.limiting_node.as_str(), plan.limiting_capacity_bytes), limiting);
            }
        });
    }

    #[test]
    fn paths_must_be_absolute() {
        on_a_node(async |control| {
            let request = messages::ExpandPoolRequest { paths: vec!["sdb".to_owned()], ..Default::default() };
            assert!(matches!(control.expand_pool(request, None).await, Err(Refusal::Invalid(_))));
        });
    }

    #[test]
    fn a_tier_policy_reaches_the_data_plane_even_without_a_fast_tier() {
        let policies = on_a_node(async |control| {
            let (name, tier) = ("data".to_owned(), "ssd".to_owned());
            let create =
                messages::CreateVolumeRequest { name, size_bytes: 1 << 30, tier, ..Default::default() };
            let volume = control.create_volume(create).await.unwrap();
            assert_eq!(volume.tier, "fast");
            assert!(volume.tier_note.contains("no effect yet"), "{}", volume.tier_note);
            let set = |tier: &str| {
                let (name, tier) = ("data".to_owned(), tier.to_owned());
                control.set_volume(messages::SetVolumeRequest { name, tier, ..Default::default() }, None)
            };
            assert_eq!(set("").await.unwrap().tier, "fast");
            assert!(matches!(set("tape").await, Err(Refusal::Invalid(_))));
            let volume = set("auto").await.unwrap();
            assert_eq!((volume.tier.as_str(), volume.tier_note.as_str()), ("auto", ""));
        });
        assert_eq!(policies, [TierPolicy::Fast, TierPolicy::Auto]);
    }

    #[test]
    fn the_hit_rate_is_unknown_before_the_first_read() {
        assert_eq!(fast_tier_message(FastTierReport::default()).hit_percent, None);
        let tier = FastTierReport { fast_read_bytes: 3, capacity_read_bytes: 1, ..FastTierReport::default() };
        assert_eq!(fast_tier_message(tier).hit_percent, Some(75));
    }
}
