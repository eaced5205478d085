//! Exposes the control thread's services on the cluster port, which the quorum thread owns.
//!
//! The quorum thread handles TLS and framing for all connections to that port. It hands calls for these services to the
//! control thread, so that consensus and leases never wait for them. Until the services have started, calls fail with
//! UNAVAILABLE.

use std::convert::Infallible;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::runtime::Handle;
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use tonic::service::Routes;

use gemel_message::message;
use gemel_rpc::error::status;

/// Routes that are set later in startup, after the cluster port is already open.
pub type DeferredRoutes = Arc<OnceLock<Routes>>;

/// Forwards calls to the service `N` on the control thread.
pub struct Gateway<N> {
    services: DeferredRoutes,
    control: Handle,
    service: PhantomData<fn() -> N>,
}

impl<N> Gateway<N> {
    /// A gateway that runs calls to one of `services` on the runtime `control`.
    pub fn new(services: DeferredRoutes, control: Handle) -> Self {
        Self { services, control, service: PhantomData }
    }
}

impl<N> Clone for Gateway<N> {
    fn clone(&self) -> Self {
        Self::new(self.services.clone(), self.control.clone())
    }
}

impl<N: NamedService> NamedService for Gateway<N> {
    const NAME: &'static str = N::NAME;
}

impl<N> Service<http::Request<Body>> for Gateway<N> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(mut routes) = self.services.get().cloned() else {
            let starting = status(Code::Unavailable, message!("node-still-starting"));
            return Box::pin(std::future::ready(Ok(starting.into_http())));
        };
        let control = self.control.clone();
        Box::pin(async move {
            let answered = control.spawn(async move { routes.call(request).await }).await;
            Ok(match answered {
                Ok(Ok(answer)) => answer,
                Ok(Err(error)) => match error {},
                Err(_) => status(Code::Unavailable, message!("node-shutting-down")).into_http(),
            })
        })
    }
}
