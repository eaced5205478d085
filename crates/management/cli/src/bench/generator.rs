//! Runs the load generator on a thread of its own, so that the command stays interruptible. The load stops when its
//! future is dropped.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::oneshot;

use crate::error::{CliError, Context};
use crate::image::progress::Progress;
use crate::test_host::POLL_INTERVAL;
use gemel_load::{Endpoint, Load, LoadError, Measurement, Status, WHOLE_VOLUME, Workload};

/// The result of one load.
pub struct Run {
    /// The completed commands.
    pub measurement: Measurement,
    /// The generator's CPU time as a share of the elapsed time.
    pub busy: f64,
}

/// Waits until a login succeeds. New access rules take a moment to reach the other node.
pub(crate) async fn wait_for_access(endpoint: &Endpoint) -> Result<(), CliError> {
    let began = Instant::now();
    loop {
        match with_load(endpoint, Workload::random(0, 4096, 1), |_, _| Ok(())).await {
            Err(_) if began.elapsed() < LOGIN_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Writes the whole volume.
pub async fn fill(endpoint: &Endpoint) -> Result<(), CliError> {
    with_load(endpoint, Workload::FILL, |load, is_cancelled| {
        let (mut progress, mut filled) = (Progress::new("filled", load.range_bytes()), 0);
        while filled < load.range_bytes() && !is_cancelled() {
            let bytes = load.run_for(SLICE)?.bytes.min(load.range_bytes() - filled);
            filled += bytes;
            progress.at(filled, bytes);
        }
        progress.done();
        Ok(())
    })
    .await
}

/// Runs `workload` for `duration`.
pub async fn run(endpoint: &Endpoint, workload: Workload, duration: Duration) -> Result<Run, CliError> {
    with_load(endpoint, workload, move |load, is_cancelled| {
        let (mut measurement, began) = (Measurement::default(), cpu_seconds());
        while measurement.elapsed < duration && !is_cancelled() {
            measurement.merge(&load.run_for(SLICE)?);
        }
        measurement.merge(&load.drain()?);
        let busy = (cpu_seconds() - began) / measurement.elapsed.max(SLICE).as_secs_f64();
        Ok(Run { measurement, busy })
    })
    .await
}

/// Logs in, calls `work` with the load and a test for cancellation, and logs out.
async fn with_load<T: Send + 'static>(
    endpoint: &Endpoint,
    workload: Workload,
    work: impl FnOnce(&mut Load, &dyn Fn() -> bool) -> Result<T, LoadError> + Send + 'static,
) -> Result<T, CliError> {
    let ((sender, receiver), portal, endpoint) = (oneshot::channel(), endpoint.address, endpoint.clone());
    let thread = std::thread::Builder::new().name("load".to_owned()).spawn(move || {
        let result = Load::open(&endpoint, workload, WHOLE_VOLUME).and_then(|mut load| {
            let result = work(&mut load, &|| sender.is_closed())?;
            load.close().map(|()| result)
        });
        // The receiver is gone after an interruption.
        let _ = sender.send(result);
    });
    thread.or_cannot("start the load generator")?;
    let result = receiver.await.map_err(|_| CliError::Local("the load generator failed".to_owned()))?;
    result.map_err(|error| match error {
        LoadError::Connection(_) => CliError::Unreachable(format!(
            "{error}; this machine must be able to reach {portal}, or use --portal to choose another portal"
        )),
        LoadError::Command { status: RESERVATION_CONFLICT, .. }
        | LoadError::Status(Status::RESERVATION_CONFLICT) => CliError::refused(
            "a host has reserved the volume for exclusive access; measure a clone or a temporary volume",
        ),
        _ => CliError::Refused(format!("{portal}: {error}; see `gemel event list`")),
    })
}

/// The CPU time of the calling thread.
fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The time between two tests for cancellation.
const SLICE: Duration = Duration::from_millis(50);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A SCSI status (SAM-5 section 5.3).
const RESERVATION_CONFLICT: u8 = 0x18;
