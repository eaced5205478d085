//! Starts the management service and the console, and controls who can reach them.
//!
//! Local management uses a Unix socket that only root and the daemon's user can open. In a pair, remote management uses
//! the cluster port with mutual TLS. Administrators and the other node each authenticate with their own certificate;
//! the witness is refused. A single node has no certificates and no remote management. The console has its own users
//! ([`gemel_control::accounts`]). Every request goes through [`Calls`].

use std::sync::Arc;

use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;
use tonic::{Code, Request, Status};

use super::gateway::{DeferredRoutes, Gateway};
use super::joining::NodeJoining;
use gemel_api::calls::Calls;
use gemel_api::management::ManagementService;
use gemel_cluster::state::user::Role;
use gemel_console as console;
use gemel_console::Console;
use gemel_console::certificate::{self, Certificate};
use gemel_console::listener::ConsoleListener;
use gemel_control::accounts::Accounts;
use gemel_control::actor::{Actor, CallSource};
use gemel_control::alerts::Alerts;
use gemel_control::control::Control;

use gemel_control::history::History;

use gemel_control::power::Power;
use gemel_message::message;
use gemel_node::config::Config;
use gemel_node::event_log::{EventLog, EventReporter};
use gemel_node::last_errors::LastErrors;
use gemel_node::peer_clients::PeerClients;
use gemel_peer::joining::service::{JoinEvent, JoinRpcService, JoinService, JoinServiceSetup, RecordKey};
use gemel_peer::messages::joining_server::JoiningServer;
use gemel_peer::tls::{Caller, Keys};
use gemel_rpc::error::status;
use gemel_rpc::management::management_server::ManagementServer;
use gemel_service::listen::{listen, listen_locally};
use gemel_threads::spawn_local;

/// Failure to start the services. Its text says what to do.
type Failure = Box<dyn std::error::Error>;

/// Maximum size of a join request, which anyone may send.
const MAX_JOIN_BYTES: usize = 4 << 10;

/// The services that share the cluster port with the quorum protocol.
pub(crate) fn cluster_port_routes(late: &DeferredRoutes) -> Routes {
    let control = tokio::runtime::Handle::current();
    let management = Gateway::<ManagementServer<Calls>>::new(late.clone(), control.clone());
    let joining = Gateway::<JoiningServer<JoinRpcService>>::new(late.clone(), control);
    Routes::new(management).add_service(joining)
}

/// The running services.
pub struct Services {
    stopping: watch::Sender<bool>,
    background: Vec<JoinHandle<()>>,
    /// Clients for the other node, if there is one.
    pub others: Option<PeerClients>,
}

impl Services {
    /// Starts management and console.
    pub fn start(
        config: &Config,
        control: &Arc<Control>,
        log: EventLog,
        events: &EventReporter,
        late: &DeferredRoutes,
    ) -> Result<Self, Failure> {
        let (stopping, stop) = watch::channel(false);
        let keys = match &config.pair {
            Some(settings) => {
                let keys = Keys::load(&settings.tls_dir, settings.cluster_uuid)?;
                Some(match control.core.quorum() {
                    Some(quorum) => keys.knowing(quorum.watch()),
                    None => keys,
                })
            }
            None => None,
        };
        let join_service = config.pair.as_ref().map(|settings| {
            Arc::new(JoinService::new(JoinServiceSetup {
                cluster: config.cluster.clone(),
                own: config.node.clone(),
                settings: settings.clone(),
                state_dir: config.state_dir.clone(),
                report: join_event_reporter(events.clone()),
            }))
        });
        let health = control.core.quorum().map(|quorum| quorum.link_health()).unwrap_or_default();
        let others = config
            .pair
            .as_ref()
            .zip(keys.clone())
            .map(|(settings, keys)| PeerClients::new(settings, keys).steered_by(health));
        let consoles = certificate::addresses(config);
        let mut listening = consoles.iter().zip(&config.console.listen);
        let for_others = listening.find(|(_, address)| !address.ip().is_loopback());
        let for_others = for_others.map(|(console, _)| console.clone());
        let alerts = Alerts::new(control.clone(), log.clone(), events.clone(), for_others);
        let power = config
            .ups
            .clone()
            .map(|ups| Power::new(ups, control.clone(), others.clone().map(Arc::new), events.clone()));
        let (known, token_issuer) = (log.clone(), join_service.clone());
        let history = Arc::new(History::open(&config.state_dir));
        let service = ManagementService::new(
            control.clone(),
            log,
            alerts,
            token_issuer,
            others.clone(),
            consoles,
            history,
        );
        let service = Arc::new(service);
        let calls = Arc::new(Calls::new(service.clone(), events.clone()));
        let management = ManagementServer::from_arc(calls.clone());
        let is_served = config.console.tls && !config.console.listen.is_empty();
        let console = Console {
            control: control.clone(),
            calls,
            accounts: Accounts::new(control.clone(), events.clone(), config.ldap.clone()),
            certificate: is_served.then(|| certificate::open_or_substitute(config)).transpose()?,
            open_metrics: config.console.open_metrics,
        };

        if let (Some(keys), Some(join_service)) = (keys, join_service) {
            let check = move |request| check_caller(&keys, request);
            let guarded = tonic::service::interceptor::InterceptedService::new(management.clone(), check);
            let service = JoinRpcService { desk: join_service, record: key_recorder(control) };
            let joining = JoiningServer::new(NodeJoining {
                service,
                control: control.clone(),
                pool: config.pool.clone(),
            });
            let routes = Routes::new(guarded).add_service(joining.max_decoding_message_size(MAX_JOIN_BYTES));
            // This is the only place that sets it.
            let _ = late.set(routes);
        }
        let mut background = vec![
            spawn_local(service.clone().run()),
            serve_locally(config, management, events.last_errors().clone(), stop),
            spawn_local(gemel_api::replication::run(service, config.replication.listen.clone())),
        ];
        background.extend(power.map(|power| spawn_local(power.run())));
        if !config.events.syslog.is_empty() {
            let sending =
                gemel_node::syslog::run(known, config.node.to_string(), config.events.syslog.clone());
            background.push(spawn_local(sending));
        }
        background.extend(serve_console(config, console, events)?);
        Ok(Self { stopping, background, others })
    }

    /// Stops accepting calls.
    pub fn stop(self) {
        self.stopping.send_replace(true);
        self.background.iter().for_each(JoinHandle::abort);
    }
}

/// Starts the console on each of its addresses. Returns the tasks that serve it and renew its certificate.
fn serve_console(
    config: &Config,
    console: Console,
    events: &EventReporter,
) -> Result<Vec<JoinHandle<()>>, Failure> {
    let certificate = console.certificate.clone();
    let tls = certificate.as_ref().map(Certificate::server).transpose()?.map(TlsAcceptor::from);
    let mut tasks = Vec::new();
    for &address in &config.console.listen {
        let attempt = move || listen(address, "console", "console.listen");
        let (first, errors, tls, console) =
            (attempt(), events.last_errors().clone(), tls.clone(), console.clone());
        tasks.push(tokio::spawn(async move {
            let socket = errors.retry(&format!("console.listen {address}"), first, attempt).await;
            match TcpListener::from_std(socket).and_then(|socket| ConsoleListener::start(socket, tls)) {
                Ok(listener) => console::server::serve(listener, console::router(console)).await,
                Err(error) => tracing::error!(%address, %error, "the console has stopped"),
            }
        }));
    }
    tasks.extend(certificate.map(|certificate| spawn_local(certificate.watch(events.clone()))));
    Ok(tasks)
}

/// Serves management on its Unix socket until `stop` is set. Returns the task that waits for the socket.
fn serve_locally(
    config: &Config,
    management: ManagementServer<Calls>,
    errors: LastErrors,
    mut stop: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let path = config.management.socket.clone();
    let first = listen_locally(&path);
    spawn_local(async move {
        let (file, socket) = errors.retry("management.socket", first, move || listen_locally(&path)).await;
        let stopped = async move {
            // An error means that the sender was dropped, which also means stop.
            let _ = stop.wait_for(|stop| *stop).await;
            drop(file);
        };
        let serving = async move {
            let incoming = UnixListenerStream::new(UnixListener::from_std(socket)?);
            let router = tonic::transport::Server::builder().add_service(management);
            router.serve_with_incoming_shutdown(incoming, stopped).await.map_err(Failure::from)
        };
        // A task of its own, which answers the open calls after this one is aborted.
        spawn_local(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "the management service has stopped");
            }
        });
    })
}

/// Admits administrators and nodes.
fn check_caller(keys: &Keys, mut request: Request<()>) -> Result<Request<()>, Status> {
    let certificates = request.peer_certs();
    let caller = keys.caller(certificates.as_ref().map(|certificates| certificates.as_slice()));
    let from =
        request.remote_addr().map_or_else(|| "elsewhere".to_owned(), |address| address.ip().to_string());
    let actor = |name, way| Actor { name, role: Role::Administrator, way, from: from.clone() };
    match caller {
        Ok(Caller::Administrator(name)) => {
            request.extensions_mut().insert(actor(name, CallSource::CommandLine));
            Ok(request)
        }
        Ok(Caller::Node(name)) => {
            request.extensions_mut().insert(actor(name, CallSource::Member));
            Ok(request)
        }
        Ok(Caller::Witness(name)) => {
            Err(status(Code::PermissionDenied, message!("witness-cannot-manage", name)))
        }
        Err(error) => Err(status(Code::Unauthenticated, message!("administrator-identity-required", error))),
    }
}

/// Records the key of a joining machine in the cluster, so that the machine it replaces is refused from then on.
fn key_recorder(control: &Arc<Control>) -> RecordKey {
    let control = control.clone();
    Arc::new(move |name, kind, key| {
        let control = control.clone();
        Box::pin(async move {
            control.members.record_key(name, kind, key).await.map_err(|refusal| refusal.to_string())
        })
    })
}

fn join_event_reporter(events: EventReporter) -> Box<dyn Fn(JoinEvent) + Send + Sync> {
    Box::new(move |event| match event {
        JoinEvent::Joined { name, from } => {
            let message = message!("machine-joined", from, name);
            events.log_info("member-joined", message, &[]);
        }
        JoinEvent::Refused { from, reason } => {
            let message = message!("machine-join-refused", from, reason);
            events.log_warning("join-refused", message, &[]);
        }
    })
}
