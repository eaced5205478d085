//! `gemel setup`: a browser wizard for the initial setup of a machine. It creates or joins a cluster, writes keys and
//! configuration, formats the disks, starts the service and adds the first console user.
//!
//! It runs the equivalent of `gemel cluster init|join`, `gemeld format` and `systemctl`, in this order, and nothing else.
//! After an interruption the completed steps remain, and those commands can finish the setup.
//!
//! Guarantees: access requires TLS and the link that the command prints. Nothing is written to a disk until the user has
//! typed the machine's name, and a disk that contains data needs a second confirmation.

mod locale;
mod pages;
mod plan;
mod steps;

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use cookie::{Cookie, SameSite};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_rustls::TlsAcceptor;

use self::plan::Plan;
use self::steps::{Action, ActionRequest, Progress, Step};
use gemel_cli::cluster::args::LocalArguments;
use gemel_cli::error::CliError;
use gemel_cli::setup_args::SetupArguments;
use gemel_console::certificate;
use gemel_console::listener::{ConsoleListener, Peer};
use gemel_console::visitor::{Fields, answer, cookie, is_cross_site, language_of};
use gemel_console::{Language, STYLE, with_security_headers};
use gemel_control::accounts::key::{Key, is_same_text};
use gemel_message::message;

gemel_message::catalog!("setup");

/// State shared by the pages and the worker.
struct Setup {
    /// The secret in the setup link.
    code: String,
    local: LocalArguments,
    // Locks because pages are made by tasks that may move between threads; held for copies only.
    progress: Mutex<Option<Progress>>,
    orders: mpsc::Sender<ActionRequest>,
    /// The last page has been shown.
    is_complete: Notify,
}

/// Runs the command line of this process, including `gemel setup`, and returns its exit code.
pub fn run_command_line() -> ExitCode {
    gemel_cli::run(|arguments| Box::pin(run(arguments)))
}

/// Serves the pages until the machine is set up, or Ctrl-C.
///
/// # Errors
/// [`CliError`].
async fn run(arguments: SetupArguments) -> Result<(), CliError> {
    let local = |error: &dyn std::error::Error| CliError::Local(error.to_string());
    let key = Key::random()
        .map_err(|error| CliError::Local(format!("cannot get random bytes from the system: {error}")))?;
    let code = key.to_string();
    let listener = TcpListener::bind(arguments.listen).await.map_err(|error| {
        CliError::Local(format!(
            "cannot listen on {}: {error}; choose another address with --listen",
            arguments.listen
        ))
    })?;
    let address = listener.local_addr().map_err(|error| local(&error))?;
    let (server, fingerprint) = certificate::temporary(&address.ip()).map_err(|error| local(&error))?;
    let listener =
        ConsoleListener::start(listener, Some(TlsAcceptor::from(server))).map_err(|error| local(&error))?;
    let shown = match address.ip().is_unspecified() {
        true => format!("ADDRESS-OF-THIS-MACHINE:{}", address.port()),
        false => address.to_string(),
    };
    let invitation = format!(
        "Open this link in a browser on any machine that can reach this one. Keep the link secret:\n\n    \
         https://{shown}/?code={code}\n\nThe browser will warn about a self-signed certificate. Its SHA-256 fingerprint is\n{fingerprint}\n\n\
         Press Ctrl-C to stop. Completed steps are kept.\n"
    );
    // If the terminal is gone, its hangup has either ended this process or is meant to be ignored.
    let _ = std::io::stderr().write_all(invitation.as_bytes());
    let (orders, queue) = mpsc::channel(4);
    let setup = Arc::new(Setup {
        code,
        local: arguments.local,
        progress: Mutex::default(),
        orders,
        is_complete: Notify::new(),
    });
    tokio::select! {
        () = gemel_console::server::serve(listener, router(setup.clone())) => Ok(()),
        () = steps::work(&setup, queue, arguments.start.as_deref()) => Ok(()),
        () = async { setup.is_complete.notified().await; tokio::time::sleep(SHUTDOWN_DELAY).await } => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

fn router(setup: Arc<Setup>) -> Router {
    Router::new()
        .route("/", get(show))
        .route("/plan", post(review))
        .route("/go", post(go))
        .route("/again", post(again))
        .route("/user", post(add_user))
        .layer(axum::middleware::from_fn_with_state(setup.clone(), guard))
        .route("/style.css", get(|| async { ([(header::CONTENT_TYPE, "text/css; charset=utf-8")], STYLE) }))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(setup)
}

/// Admits only clients that have the link. Its code moves into a cookie, so that it stays out of the browser's history.
async fn guard(State(setup): State<Arc<Setup>>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get::<ConnectInfo<Peer>>().map(|ConnectInfo(peer)| *peer);
    if !peer.is_some_and(|peer| peer.is_tls) {
        return (StatusCode::FORBIDDEN, "HTTPS is required").into_response();
    }
    if !request.method().is_safe() && is_cross_site(request.headers()) {
        return (StatusCode::FORBIDDEN, "cross-site request rejected").into_response();
    }
    let form = Fields::parse(request.uri().query().unwrap_or_default().as_bytes());
    if is_same_text(form.get("code"), &setup.code) {
        let cookie = Cookie::build((COOKIE, setup.code.as_str())).path("/").same_site(SameSite::Strict);
        let cookie = cookie.http_only(true).secure(true).to_string();
        return with_security_headers(([(header::SET_COOKIE, cookie)], Redirect::to("/")).into_response());
    }
    if !cookie(request.headers(), COOKIE).is_some_and(|code| is_same_text(code, &setup.code)) {
        let text = "open the link that `gemel setup` printed";
        return with_security_headers((StatusCode::FORBIDDEN, text).into_response());
    }
    answer(request, next).await
}

/// The client of a request.
struct Client {
    language: Language,
    /// The address at which the client reaches this machine, without the port.
    host: String,
}

impl Client {
    fn of(headers: &HeaderMap, query: &str) -> Self {
        let host = headers.get(header::HOST).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let host = host.rsplit_once(':').map_or(host, |(host, _)| host).to_owned();
        Self { language: language_of(headers, query), host }
    }
}

async fn show(State(setup): State<Arc<Setup>>, headers: HeaderMap, uri: axum::http::Uri) -> Response {
    let query = uri.query().unwrap_or_default();
    let (reader, asked) = (Client::of(&headers, query), Fields::parse(query.as_bytes()));
    if !asked.get("new").is_empty() {
        setup.forget_failure();
    }
    let Some(progress) = setup.progress() else {
        return pages::ask(&reader, &setup, &Fields::default(), None).into_response();
    };
    if progress.is_complete() {
        setup.is_complete.notify_one();
    }
    pages::progress(&reader, &progress, !asked.get("mismatch").is_empty()).into_response()
}

async fn review(State(setup): State<Arc<Setup>>, headers: HeaderMap, body: Bytes) -> Response {
    let (reader, form) = (Client::of(&headers, ""), Fields::parse(&body));
    match Plan::of(&form, &setup.local) {
        Ok(plan) => pages::review(&reader, &form, &plan).into_response(),
        Err(reason) => refused(pages::ask(&reader, &setup, &form, Some(&reason))),
    }
}

async fn go(State(setup): State<Arc<Setup>>, headers: HeaderMap, body: Bytes) -> Response {
    let (reader, form) = (Client::of(&headers, ""), Fields::parse(&body));
    let plan = match Plan::of(&form, &setup.local) {
        Ok(plan) => plan,
        Err(reason) => return refused(pages::ask(&reader, &setup, &form, Some(&reason))),
    };
    if form.get("confirm") != plan.name().as_str() {
        return refused(pages::ask(&reader, &setup, &form, Some(&message!("setup-name-mismatch"))));
    }
    setup.order(Action::Go(Box::new(plan))).await
}

async fn again(State(setup): State<Arc<Setup>>, body: Bytes) -> Response {
    let form = Fields::parse(&body);
    let name = setup.progress().map(|progress| progress.name.to_string());
    let with_force = !form.get("force").is_empty();
    // Forcing destroys the data on the disks, so the name must be typed again.
    if with_force && name.as_deref() != Some(form.get("confirm")) {
        return Redirect::to("/?mismatch=1").into_response();
    }
    setup.order(Action::Again { with_force }).await
}

async fn add_user(State(setup): State<Arc<Setup>>, headers: HeaderMap, body: Bytes) -> Response {
    let name = Fields::parse(&body).get("user").trim().to_owned();
    let host = Client::of(&headers, "").host;
    setup.order(Action::AddUser { name, host }).await
}

fn refused(page: maud::Html) -> Response {
    (StatusCode::UNPROCESSABLE_ENTITY, page).into_response()
}

impl Setup {
    fn progress(&self) -> Option<Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_progress(&self, progress: &Progress) {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = Some(progress.clone());
    }

    /// Clears a failure of the first step, so that the user can submit a new plan.
    fn forget_failure(&self) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        progress.take_if(|progress| progress.step == Step::Configure && progress.failure.is_some());
    }

    /// Queues a request and redirects to the progress page. If the short queue is full, the request is dropped as a
    /// repeated click.
    async fn order(&self, wanted: Action) -> Response {
        let (seen, shown) = oneshot::channel();
        if self.orders.try_send(ActionRequest { wanted, seen }).is_ok() {
            // The page shows the current state even after a timeout.
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, shown).await;
        }
        Redirect::to("/").into_response()
    }
}

/// Maximum size of a form, in bytes.
const MAX_BODY_BYTES: usize = 64 << 10;
const COOKIE: &str = "gemel-setup";
/// How long to wait for the worker to accept a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for the last page to arrive.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(3);
