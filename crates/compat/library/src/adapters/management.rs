//! The services that are built on a `Control`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tonic::{Request, Response, Status, Streaming};

use crate::convert::{adapt, convert, message_of, wraps};
use crate::daemon::accounts::directory::{DirectoryError, LdapConfig};
use crate::daemon::accounts::{Notice, RefusedForm, Session};
use crate::daemon::alerts::Alerts;
use crate::daemon::calls::Actor;
use crate::daemon::config::Config;
use crate::daemon::control::{Control, Refusal};
use crate::daemon::event_log::{EventLog, EventReporter};
use crate::daemon::gateway::DeferredRoutes;
use crate::daemon::history::{Activity, History};
use crate::daemon::peer_clients::PeerClients;
use crate::message::{Message, ToMessage, message};
use crate::peer::joining::service::JoinService;
use gemel_rpc::management as messages;
use gemel_rpc::management::management_server::Management;

pub struct ManagementService(pub(crate) Arc<gemel_api::management::ManagementService>);

wraps!(ManagementService, shared Arc<gemel_api::management::ManagementService>);

impl ManagementService {
    #[must_use]
    pub fn new(
        control: Arc<Control>,
        events: EventLog,
        alerts: Arc<Alerts>,
        join_service: Option<Arc<JoinService>>,
        others: Option<PeerClients>,
        consoles: Vec<String>,
        history: Arc<History>,
    ) -> Self {
        convert(gemel_api::management::ManagementService::new(
            convert(control),
            events,
            convert(alerts),
            convert(join_service),
            convert(others),
            consoles,
            convert(history),
        ))
    }

    pub async fn copy_peer_events(self: Arc<Self>) {
        super::on_one_thread(move || self.0.clone().copy_peer_events()).await;
    }

    pub async fn activities(&self) -> Vec<Activity> {
        self.0.activities().await
    }

    pub async fn watch_hosts(self: Arc<Self>) {
        super::on_one_thread(move || self.0.clone().watch_hosts()).await;
    }

    pub async fn follow_policies(self: Arc<Self>) {
        super::on_one_thread(move || self.0.clone().follow_policies()).await;
    }

    pub async fn rebalance_after_outages(self: Arc<Self>) {
        super::on_one_thread(move || self.0.clone().rebalance_after_outages()).await;
    }
}

pub struct Calls(pub(crate) Arc<gemel_api::calls::Calls>, Arc<ManagementService>);

impl Calls {
    #[must_use]
    pub fn new(service: Arc<ManagementService>, events: EventReporter) -> Self {
        Self(Arc::new(gemel_api::calls::Calls::new(service.0.clone(), events)), service)
    }

    #[must_use]
    pub fn look(&self) -> &ManagementService {
        &self.1
    }

    pub async fn status(&self) -> Result<gemel_rpc::management::Status, Status> {
        self.0.status().await
    }

    pub fn note(&self, actor: &Actor, act: &str, refusal: Option<&str>) {
        self.0.audit(actor, act, convert(refusal));
    }

    pub async fn call(&self, actor: Actor, name: &str, request: Value) -> Result<Value, Status> {
        Ok(self.0.call(actor, name, request).await?.value)
    }

    #[must_use]
    pub fn has(name: &str) -> bool {
        gemel_api::calls::Calls::has(name)
    }
}

/// Implements the gRPC service for both types, by passing on every call.
macro_rules! serve {
    ($($method:ident($Request:ident) -> $Response:ident $([$json:ident])?;)*) => {
        serve!(@both
            $($method(messages::$Request) -> messages::$Response;)*
            stream_events(messages::StreamEventsRequest) -> Self::StreamEventsStream;
            read_volume(messages::ReadVolumeRequest) -> Self::ReadVolumeStream;
            write_volume(Streaming<messages::WriteVolumeRequest>) -> Self::WriteVolumeStream;
            join_snapshot_group(Streaming<messages::JoinSnapshotGroupRequest>) -> Self::JoinSnapshotGroupStream;
        );
    };
    (@both $($calls:tt)*) => {
        serve!(@one Calls, gemel_api::calls::Calls, $($calls)*);
        serve!(@one ManagementService, gemel_api::management::ManagementService, $($calls)*);
    };
    (@one $Released:ty, $Product:ty, $($method:ident($Request:ty) -> $Response:ty;)*) => {
        impl Management for $Released {
            type StreamEventsStream = <$Product as Management>::StreamEventsStream;
            type ReadVolumeStream = <$Product as Management>::ReadVolumeStream;
            type WriteVolumeStream = <$Product as Management>::WriteVolumeStream;
            type JoinSnapshotGroupStream = <$Product as Management>::JoinSnapshotGroupStream;

            // The signature that `async_trait` generates. Returning the product's future saves compiling another.
            $(fn $method<'a: 'b, 'b>(&'a self, request: Request<$Request>) -> Answer<'b, $Response>
            where
                Self: 'b,
            {
                Management::$method(&*self.0, request)
            })*
        }
    };
}

type Answer<'a, T> = futures::future::BoxFuture<'a, Result<Response<T>, Status>>;

gemel_rpc::with_unary_calls!(serve);

pub struct Accounts(pub(crate) Arc<gemel_control::accounts::Accounts>);

wraps!(Accounts, shared Arc<gemel_control::accounts::Accounts>);

impl Accounts {
    #[must_use]
    pub fn new(control: Arc<Control>, events: EventReporter, directory: Option<LdapConfig>) -> Arc<Self> {
        convert(gemel_control::accounts::Accounts::new(convert(control), events, directory))
    }

    #[must_use]
    pub fn is_anybody(&self) -> bool {
        self.0.is_anybody()
    }

    pub async fn sign_in(&self, name: &str, password: &str, from: IpAddr) -> Result<String, SignInError> {
        self.0.sign_in(name, password, "", from).await.map_err(convert)
    }

    pub async fn accept(
        &self,
        name: &str,
        key: &str,
        password: &str,
        from: IpAddr,
    ) -> Result<String, SignInError> {
        self.0.accept(name, key, password, from).await.map_err(convert)
    }

    pub async fn change_password(
        &self,
        session: &Session,
        present: &str,
        new: &str,
    ) -> Result<(), SignInError> {
        self.0.change_password(session, present, new).await.map_err(convert)
    }

    #[must_use]
    pub fn session(&self, key: &str, is_visit: bool) -> Option<Session> {
        self.0.session(key, is_visit)
    }

    pub fn say(&self, session: &Session, notice: Notice) {
        self.0.say(session, notice);
    }

    pub fn refuse(&self, session: &Session, reason: Notice, form: RefusedForm) {
        self.0.refuse(session, reason, form);
    }

    pub fn sign_out(&self, session: &Session) {
        self.0.sign_out(session);
    }

    #[must_use]
    pub fn script(&self, token: &str, from: IpAddr) -> Option<Actor> {
        self.0.script(token, from)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum SignInError {
    Wrong,
    Different,
    TooMany(Duration),
    Refused(String),
    #[error(transparent)]
    Directory(DirectoryError),
}

impl ToMessage for SignInError {
    fn to_message(&self) -> Message {
        match self {
            Self::Wrong => message!("sign-in-credentials-wrong"),
            Self::Different => message!("passwords-do-not-match"),
            Self::TooMany(wait) => message!("sign-in-rate-limited", seconds = wait.as_secs().max(1)),
            Self::Refused(reason) => message_of(reason),
            Self::Directory(error) => error.to_message(),
        }
    }
}

impl From<Refusal> for SignInError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

adapt!(|error: gemel_control::accounts::SignInError| -> SignInError {
    match error {
        Self::Wrong => SignInError::Wrong,
        Self::Different => SignInError::Different,
        Self::TooMany(wait) => SignInError::TooMany(wait),
        Self::Refused(reason) => SignInError::Refused(convert(reason)),
        Self::Directory(error, _) => SignInError::Directory(error),
    }
});

pub struct Services {
    pub others: Option<PeerClients>,
    running: gemel_daemon::services::Services,
}

adapt!(|running: gemel_daemon::services::Services| -> Services {
    Services { others: convert(running.others.clone()), running }
});

type Failure = Box<dyn std::error::Error>;

impl Services {
    pub fn start(
        config: &Config,
        control: &Arc<Control>,
        log: EventLog,
        events: &EventReporter,
        late: &DeferredRoutes,
    ) -> Result<Self, Failure> {
        gemel_daemon::services::Services::start(config, &control.0, log, events, late).map(convert)
    }

    pub fn stop(self) {
        self.running.stop();
    }
}
