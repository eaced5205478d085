//! Released types that the product has since changed, as adapters over today's. The public modules export them.

pub(crate) mod array;
pub(crate) mod console;
pub(crate) mod control;
pub(crate) mod data_plane;
pub(crate) mod events;
pub(crate) mod forwarding;
pub(crate) mod links;
pub(crate) mod management;
pub(crate) mod mirroring;
pub(crate) mod monitors;
pub(crate) mod node;
pub(crate) mod parsing;
pub(crate) mod quorum;
pub(crate) mod reports;
pub(crate) mod requests;
mod serving;

/// Runs work of the runner, which stays on one thread, until the future is dropped. Callers may move that future to another.
async fn on_one_thread<F: Future<Output = ()>>(work: impl FnOnce() -> F + Send + 'static) {
    let ((_running, cancelled), runtime) =
        (tokio::sync::oneshot::channel::<()>(), tokio::runtime::Handle::current());
    let work = move || drop(runtime.block_on(futures::future::select(cancelled, Box::pin(work()))));
    _ = tokio::task::spawn_blocking(work).await;
}
