//! The request that makes a single node a pair ([`gemel_node::pairing`]).

use std::sync::atomic::Ordering;

use super::Operation;
use crate::control::Refusal;
use gemel_cluster::state::Rejection;
use gemel_message::message;
use gemel_node::config::Config;
use gemel_node::last_errors::Attempt;
use gemel_node::pairing::{NewPair, section_path};
use gemel_rpc::management::FormPairRequest;

impl Operation {
    /// The settings of the pair that a request would form.
    pub fn new_pair(&self, config: &Config, request: &FormPairRequest) -> Result<NewPair, Refusal> {
        if config.pair.is_some() || section_path(&config.state_dir).exists() {
            return Err(Refusal::Impossible(message!("pairing-already-pair")));
        }
        let uuid = self.core.state().cluster().ok_or(Rejection::NoCluster)?.uuid;
        let pair = NewPair::plan(config, uuid, request).map_err(Refusal::Invalid)?;
        self.check_restart().map(|()| pair)
    }

    /// Saves the pair's settings, and has the service restart.
    pub async fn form_pair(&self, config: &Config, request: &FormPairRequest) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        let pair = self.new_pair(config, request)?;
        self.core.set_ending(gemel_jobs::JobKind::Pairing, "", "cancelled");
        pair.save(config).map_err(Refusal::Broken)?;
        self.core.events.log_info("pair-formed", message!("pairing-started", node = config.node), &[]);
        self.restart_wanted.notify_one();
        Ok(())
    }

    /// Has the service restart as a single node.
    pub fn undo_pairing(&self) {
        self.is_undoing_pair.store(true, Ordering::Relaxed);
        self.restart_wanted.notify_one();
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
    pub fn check_restart(&self) -> Result<(), Refusal> {
        let mut errors = self.core.events.last_errors().all().into_iter();
        match errors.find(|((kind, _), _)| matches!(kind, Attempt::LoadFiles | Attempt::FindKeyFile)) {
            Some((_, reason)) => Err(Refusal::Impossible(message!("pairing-start-blocked", reason))),
            None => Ok(()),
        }
    }
}
