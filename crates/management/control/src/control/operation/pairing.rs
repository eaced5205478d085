//! The request that makes a single node a pair ([`gemel_node::pairing`]).

use std::sync::atomic::Ordering;

use super::Operation;
use crate::control::Refusal;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::config::Config;
use gemel_node::faults::FaultKind;
use gemel_node::pairing::{NewPair, section_path};
use gemel_node::volume_names::list;
use gemel_replication::pairing::all_paired;
use gemel_rpc::management::{FormPairRequest, Plan};
use gemel_rpc::text::plan;

impl Operation {
    /// Saves the pair's settings, and has the service restart.
    pub async fn form_pair(&self, config: &Config, request: FormPairRequest) -> Result<Plan, Refusal> {
        let (_change_lock, state, path) =
            (self.core.change_lock().await, self.core.state(), section_path(&config.state_dir));
        if config.pair.is_some() || path.exists() {
            return Err(Refusal::Impossible(message!("pairing-already-pair")));
        }
        let pair = NewPair::plan(config, state.cluster().ok_or(Rejection::NoCluster)?.uuid, &request)
            .map_err(Refusal::Invalid)?;
        self.check_restart()?;
        let [peer, witness] = [0, 1].map(|index| &pair.settings.peers[index].name);
        let lines = [
            message!("pairing-plan-members", node = config.node, peer, witness, path = path.display()),
            message!("pairing-plan-restart"),
            message!("pairing-plan-certificate"),
            message!("pairing-plan-next", peer, witness),
        ];
        let callers = all_paired(&state).filter(|(_, remote)| remote.addresses.is_empty());
        let remotes = callers.map(|(remote, _)| message!("pairing-plan-remote", remote, peer));
        if !request.dry_run {
            self.core.set_ending(gemel_jobs::JobKind::Pairing, "", "cancelled");
            pair.save(config).map_err(Refusal::Broken)?;
            self.core.events.log_info("pair-formed", message!("pairing-started", node = config.node), &[]);
            self.restart_wanted.notify_one();
        }
        Ok(plan(lines.into_iter().chain(remotes), !request.dry_run))
    }

    /// Has the service restart as a single node. That needs no majority: while fewer than three vote, the others have none either.
    pub async fn undo_pairing(&self, config: &Config) -> Result<(), Refusal> {
        gemel_node::pairing::single_state(config, &self.core.state()).map_err(Refusal::Impossible)?;
        self.check_restart()?;
        crate::control::gate::note(message!("pairing-plan-undo", node = config.node));
        crate::control::gate::note(message!("pairing-plan-restart"));
        let state = self.core.state();
        let mirrored = Vec::from_iter(crate::control::core::mirrored(&state));
        let purged = Vec::from_iter(
            state.deleted_volumes().filter(|record| !record.in_sync.contains(&self.core.node)),
        );
        let names = |records: &[&VolumeRecord]| {
            list(&Vec::from_iter(records.iter().map(|record| record.name.to_string())))
        };
        if !mirrored.is_empty() && self.core.are_all_reachable() {
            return Err(Refusal::Impossible(message!("pairing-undo-mirrored", volumes = names(&mirrored))));
        }
        if let Some(first) = mirrored.first().or(purged.first()) {
            let losses = [
                // Without a majority, this node cannot know whether its last entries were committed.
                (!mirrored.is_empty()).then(|| message!("pairing-undo-may-lose", volumes = names(&mirrored))),
                (!purged.is_empty()).then(|| message!("impact-purged", volumes = names(&purged))),
            ];
            self.core.approve_discard(first.id, Some(Message::clauses(losses.into_iter().flatten()))).await?;
        }
        gemel_rpc::intent::before_change().await;
        self.is_undoing_pair.store(true, Ordering::Relaxed);
        self.restart_wanted.notify_one();
        Ok(())
    }

    /// Whether the service is to restart as a single node.
    pub fn is_undoing_pair(&self) -> bool {
        self.is_undoing_pair.load(Ordering::Relaxed)
    }

    /// Completes when the service has to start again with other settings.
    pub async fn restart_wanted(&self) {
        self.restart_wanted.notified().await;
    }

    /// Refuses to stop a service that would not start again.
    fn check_restart(&self) -> Result<(), Refusal> {
        let mut faults = self.core.events.faults().all().into_iter();
        match faults.find(|((kind, _), _)| matches!(kind, FaultKind::StartBlocked | FaultKind::KeyFileAbsent))
        {
            Some((_, reason)) => Err(Refusal::Impossible(message!("pairing-start-blocked", reason))),
            None => Ok(()),
        }
    }
}
