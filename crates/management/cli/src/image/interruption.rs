//! Lets an export clean up after a signal, even while a write to its output blocks.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use crate::error::CliError;

/// Whether SIGINT, SIGTERM or SIGHUP has arrived.
#[derive(Clone)]
pub struct Interruption(watch::Receiver<bool>);

impl Interruption {
    /// From now on, these signals no longer terminate the process.
    pub(crate) fn catch() -> Self {
        let (sender, receiver) = watch::channel(false);
        let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        for mut signals in kinds.filter_map(|kind| signal(kind).ok()) {
            let sender = sender.clone();
            tokio::spawn(async move { signals.recv().await.map(|()| sender.send_replace(true)) });
        }
        Self(receiver)
    }

    /// Runs `work`, and drops it if it has not ended within `grace` of a signal.
    pub async fn limit<T>(
        mut self,
        grace: Duration,
        work: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let expired = async {
            self.0.wait_for(|has_arrived| *has_arrived).await.ok()?;
            if !grace.is_zero() {
                sleep(grace).await;
            }
            Some(())
        };
        tokio::select! {
            biased;
            Some(()) = expired => Err(interrupted()),
            result = work => result,
        }
    }

    /// Runs `work` on a thread of its own, until a signal arrives. A thread that is blocked then is left behind.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self,
        work: impl AsyncFnOnce() -> Result<T, CliError> + Send + 'static,
    ) -> Result<T, CliError> {
        let ((sender, result), runtime, own) =
            (oneshot::channel(), tokio::runtime::Handle::current(), self.clone());
        std::thread::spawn(move || drop(sender.send(runtime.block_on(own.limit(Duration::ZERO, work())))));
        self.limit(THREAD_GRACE, async { result.await.map_err(|_| interrupted())? }).await
    }
}

fn interrupted() -> CliError {
    CliError::Local("the export was interrupted".to_owned())
}

/// Whether the process runs under `nohup`, or that cannot be ruled out.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_none_or(|mask| mask & (1 << (libc::SIGHUP - 1)) != 0)
}

const THREAD_GRACE: Duration = Duration::from_millis(500);
