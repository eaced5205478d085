//! Serves HTTP/1.1 on the connections of a [`ConsoleListener`].
//!
//! Guarantees: a handler starts only when its whole request has arrived, within the connection's deadline and in bounded
//! memory. No deadline applies while a handler runs. A handler that authenticates its client releases the request's
//! [`Slot`](gemel_admission::Slot), so that other connections cannot displace it.

use std::convert::Infallible;
use std::pin::pin;

use axum::Router;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use futures::TryStreamExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tower::ServiceExt;

use super::MAX_BODY_BYTES;
use super::listener::{Connection, ConsoleListener, IDLE_TIMEOUT, Peer};

/// Maximum size of a request's line and headers.
const MAX_HEAD_BYTES: usize = 32 << 10;

/// Serves `router` until this future is dropped. Requests that have begun are then still answered.
pub async fn serve(mut listener: ConsoleListener, router: Router) {
    let (_serving, stopped) = watch::channel(());
    loop {
        let (connection, peer) = listener.accept().await;
        tokio::spawn(serve_connection(connection, peer, router.clone(), stopped.clone()));
    }
}

async fn serve_connection(
    connection: Connection,
    peer: Peer,
    router: Router,
    mut stopped: watch::Receiver<()>,
) {
    let slot = connection.slot();
    let service = service_fn(|mut request: Request<Incoming>| {
        let (router, slot) = (router.clone(), slot.clone());
        request.extensions_mut().insert(ConnectInfo(peer));
        request.extensions_mut().insert(slot.clone());
        async move {
            let (head, body) = request.into_parts();
            let Ok(body) = receive(body).await else { return Ok(StatusCode::BAD_REQUEST.into_response()) };
            slot.clear_deadline();
            let response: Result<Response, Infallible> =
                router.oneshot(Request::from_parts(head, body)).await;
            slot.renew(IDLE_TIMEOUT);
            response
        }
    });
    let io = TokioIo::new(connection);
    let mut serving = pin!(http1::Builder::new().max_buf_size(MAX_HEAD_BYTES).serve_connection(io, service));
    // A broken connection is not worth logging.
    slot.run(async {
        tokio::select! {
            _ = serving.as_mut() => return,
            _ = stopped.changed() => serving.as_mut().graceful_shutdown(),
        }
        let _ = serving.await;
    })
    .await;
}

/// The whole body, or enough of it for the handler to refuse it as too large.
async fn receive(body: Incoming) -> Result<Body, axum::Error> {
    let (mut pieces, mut bytes) = (Body::new(body).into_data_stream(), Vec::new());
    while bytes.len() <= MAX_BODY_BYTES
        && let Some(piece) = pieces.try_next().await?
    {
        bytes.extend_from_slice(&piece[..piece.len().min(MAX_BODY_BYTES + 1 - bytes.len())]);
    }
    Ok(bytes.into())
}
