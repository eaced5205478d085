//! Shuts down both nodes, coordinated by the node that received the request. Every volume is stopped with a certificate
//! that its replicas are identical, and then both processes exit. Either node can later start all volumes with only the
//! witness.
//!
//! Guarantee: neither process is told to exit until every volume that is on both nodes has its certificate. Until then,
//! a stop lasts only a few seconds unless it is renewed, so stopped volumes restart if this call is aborted or a node
//! fails.

use std::time::{Duration, Instant};

use tonic::transport::Channel;
use tonic::{Code, Status};

use super::control::{self, Control};
use gemel_cluster::name::NodeName;
use gemel_message::message;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_plan::nodes::StopProgress;
use gemel_rpc::error;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{AloneVolume, ShutdownClusterResponse, ShutdownNodeRequest, StopVolumesRequest};

/// The other node, if it is reachable.
struct Other {
    name: NodeName,
    client: ManagementClient<Channel>,
}

impl Other {
    async fn stop_volumes(&mut self, how_long: Duration) -> Result<(), Status> {
        let milliseconds = u64::try_from(how_long.as_millis()).unwrap_or(u64::MAX);
        let request = forwarded(StopVolumesRequest { milliseconds });
        with_timeout(CALL_TIMEOUT, self.client.stop_volumes(request)).await
    }

    async fn shut_down(&mut self, power: bool) -> Result<(), Status> {
        let request = ShutdownNodeRequest { node: self.name.to_string(), force: true, cluster: true, power };
        with_timeout(CALL_TIMEOUT, self.client.shutdown_node(forwarded(request))).await
    }
}

/// Applies a timeout to a call. The other node may have failed silently, and no volume is served while this one waits.
async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<(), Status> {
    let silent = |_| {
        error::status(
            Code::DeadlineExceeded,
            message!("cluster-stop-call-timed-out", seconds = limit.as_secs()),
        )
    };
    tokio::time::timeout(limit, call).await.map_err(silent)?.map(drop)
}

/// Shuts down both nodes, for a power failure (`power`) or on request. If this fails, all volumes are
/// back in service within seconds.
pub async fn run(
    control: &Control,
    others: Option<&PeerClients>,
    force: bool,
    power: bool,
) -> Result<ShutdownClusterResponse, Status> {
    let mut other = match (control.members.reachable_others().into_iter().next(), others) {
        (Some(name), Some(others)) => Some(Other { client: others.client(&name).await?, name }),
        _ => None,
    };
    let stopped = match stop_volumes(control, other.as_mut(), force).await {
        Ok(()) => stop_other(control, other.as_mut(), power).await,
        Err(status) => Err(status),
    };
    if let Err(status) = stopped {
        undo(control, other.as_mut()).await;
        return Err(status);
    }
    let progress = StopProgress::of(&control.core.state());
    let alone = |(volume, node): (String, NodeName)| AloneVolume { volume, node: node.to_string() };
    stop_own(control, power);
    let nodes = other.iter().map(|other| &other.name).chain([control.core.node()]);
    Ok(ShutdownClusterResponse {
        on_both: progress.on_both,
        alone: progress.alone.into_iter().map(alone).collect(),
        nodes: nodes.map(ToString::to_string).collect(),
        witness_reachable: control.members.is_witness_reachable(),
    })
}

/// Waits until all volumes that are on both nodes have stopped.
async fn stop_volumes(control: &Control, mut other: Option<&mut Other>, force: bool) -> Result<(), Status> {
    let since = Instant::now();
    loop {
        control.operation.stop_volumes(STOP_LEASE).await.map_err(control::status)?;
        if let Some(other) = &mut other {
            let stopped = other.stop_volumes(STOP_LEASE).await;
            stopped.map_err(|status| node_lost(&other.name, &status))?;
        }
        let progress = StopProgress::of(&control.core.state());
        if !force && !progress.alone.is_empty() {
            let reason = message!("cluster-stop-redundancy-lost", reason = progress.alone_in_words());
            return Err(error::status(Code::FailedPrecondition, reason));
        }
        if progress.open.is_empty() {
            return Ok(());
        }
        if since.elapsed() > STOP_TIMEOUT {
            let reason = message!(
                "cluster-stop-volumes-timed-out",
                volumes = gemel_node::volume_names::list(&progress.open)
            );
            return Err(error::status(Code::FailedPrecondition, reason));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Shuts down the other node. From here on, no volume is restarted.
async fn stop_other(control: &Control, other: Option<&mut Other>, power: bool) -> Result<(), Status> {
    control.operation.stop_volumes(FINAL_STOP_LEASE).await.map_err(control::status)?;
    let Some(other) = other else { return Ok(()) };
    let failed = |name: &NodeName, status: Status| node_lost(name, &status);
    other.stop_volumes(FINAL_STOP_LEASE).await.map_err(|status| failed(&other.name, status))?;
    let exit = async {
        other.shut_down(power).await.map_err(|status| failed(&other.name, status))?;
        let since = Instant::now();
        // Give the other node time to log out its hosts. If it takes longer, both nodes shut down concurrently.
        while control.core.is_reachable(&other.name) && since.elapsed() < EXIT_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok::<(), Status>(())
    };
    // It is too late to cancel: this node would stay up alone, with its volumes stopped.
    unless_dropped(exit, || stop_own(control, power)).await
}

fn stop_own(control: &Control, power: bool) {
    let own = ShutdownNodeRequest { node: String::new(), force: true, cluster: true, power };
    control.operation.shutdown(&own);
}

/// Awaits `work`, and calls `instead` if it is dropped after it has begun.
async fn unless_dropped<T>(work: impl Future<Output = T>, instead: impl FnOnce()) -> T {
    struct Fallback<F: FnOnce()>(Option<F>);
    impl<F: FnOnce()> Drop for Fallback<F> {
        fn drop(&mut self) {
            if let Some(instead) = self.0.take() {
                instead();
            }
        }
    }
    let mut fallback = Fallback(Some(instead));
    let result = work.await;
    fallback.0.take();
    result
}

/// Restarts all volumes. A node that cannot be reached does so itself when its stop expires.
async fn undo(control: &Control, other: Option<&mut Other>) {
    let _ = control.operation.stop_volumes(Duration::ZERO).await;
    if let Some(other) = other {
        let _ = other.stop_volumes(Duration::ZERO).await;
    }
}

fn node_lost(name: &NodeName, status: &Status) -> Status {
    let reason = message!("cluster-stop-node-lost", node = name, error = error::message(status));
    error::status(Code::FailedPrecondition, reason)
}

/// How long a node keeps volumes stopped unless the request is renewed.
const STOP_LEASE: Duration = Duration::from_secs(5);
/// Longer than a process takes to exit.
const FINAL_STOP_LEASE: Duration = Duration::from_secs(60);
/// Timeout for the other node to acknowledge a request.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for stopping the volumes.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for the other process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_interrupted_last_step_stops_this_node_by_itself() {
        let calls = std::cell::Cell::new(0);
        let count = || calls.set(calls.get() + 1);
        unless_dropped(async {}, count).await;
        assert_eq!(calls.get(), 0);
        let endless = unless_dropped(std::future::pending::<()>(), count);
        assert!(tokio::time::timeout(Duration::from_millis(1), endless).await.is_err());
        assert_eq!(calls.get(), 1);
    }

    #[tokio::test]
    async fn a_call_to_an_unresponsive_node_times_out() {
        let limit = Duration::from_millis(10);
        let silent = with_timeout(limit, std::future::pending::<Result<(), Status>>()).await;
        assert_eq!(silent.unwrap_err().code(), tonic::Code::DeadlineExceeded);
        assert!(with_timeout(limit, async { Ok(()) }).await.is_ok());
    }
}
