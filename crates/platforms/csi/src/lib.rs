//! `gemel-csi`, the Container Storage Interface driver for Kubernetes.
//!
//! It keeps no state of its own, so every call can be repeated after a crash at any step. A volume's ID is its WWID, which no
//! other volume ever has. A snapshot's ID is `WWID@NAME`, and a node's ID is the name of its host in the array.

mod access;
mod controller;
mod errors;
mod identity;
mod node;
mod operations;
mod registration;

#[allow(clippy::all, clippy::unwrap_used)] // generated
pub mod proto {
    tonic::include_proto!("csi.v1");
}

use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use tokio::net::UnixListener;
use tonic::{Response, Status};

use self::controller::Controller;
use self::node::Node;
use self::proto::controller_server::ControllerServer;
use self::proto::group_controller_server::GroupControllerServer;
use self::proto::identity_server::IdentityServer;
use self::proto::node_server::NodeServer;
use gemel_client::{ApiOptions, Client};
use gemel_service::program::{self, StopSignals};
use gemel_service::terminal;

/// The driver's name in Kubernetes.
pub(crate) const DRIVER: &str = "csi.gemel.io";

/// The Kubernetes storage driver (CSI) of a gemel storage array.
#[derive(Debug, Parser)]
#[command(name = "gemel-csi", version)]
#[command(group(clap::ArgGroup::new("services").required(true).multiple(true)))]
struct Arguments {
    /// The Unix socket to serve.
    #[arg(long, value_name = "SOCKET", env = "CSI_ENDPOINT")]
    endpoint: String,
    /// Provide the controller service, which manages volumes and snapshots.
    #[arg(long, group = "services")]
    controller: bool,
    /// Provide the node service for the Kubernetes node of this name.
    #[arg(long, value_name = "NAME", group = "services")]
    node: Option<String>,
    /// Where the node's root directory is mounted. Its open-iscsi and multipath are used.
    #[arg(long, value_name = "DIRECTORY", default_value = "/")]
    host_root: PathBuf,
    /// Register with the kubelet through its directory plugins_registry. It must see the socket at the same path.
    #[arg(long, value_name = "DIRECTORY", requires = "node")]
    register: Option<PathBuf>,
    #[command(flatten)]
    api: ApiOptions,
}

/// Runs the program, and returns its exit code.
pub fn run() -> ExitCode {
    let arguments = match program::arguments::<Arguments>() {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    gemel_service::logging::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let served = runtime.map_err(Failure::from).and_then(|runtime| {
        let served = runtime.block_on(serve(arguments));
        // A thread may be waiting for a disk that is gone.
        runtime.shutdown_background();
        served
    });
    served.map(|()| ExitCode::SUCCESS).unwrap_or_else(|error| {
        terminal::notice(&format!("gemel-csi: {error}"));
        ExitCode::FAILURE
    })
}

type Failure = Box<dyn std::error::Error>;
type Answer<T> = Result<Response<T>, Status>;

async fn serve(arguments: Arguments) -> Result<(), Failure> {
    let settings = arguments.api.settings(gemel_client::TIMEOUT_SECONDS)?;
    let client = Client::new(&settings)?;
    let controller = arguments.controller.then(|| Arc::new(Controller::new(client)));
    let node = arguments.node.map(|name| Arc::new(Node::new(settings, name, arguments.host_root)));
    let socket = arguments.endpoint.trim_start_matches("unix://");
    let listener = listen(Path::new(socket))?;
    let connections = futures::stream::poll_fn(|context| {
        listener.poll_accept(context).map(|accepted| Some(accepted.map(|(stream, _)| stream)))
    });
    let server = tonic::transport::Server::builder()
        .add_service(IdentityServer::new(identity::Identity))
        .add_optional_service(controller.clone().map(ControllerServer::new))
        .add_optional_service(controller.map(GroupControllerServer::new))
        .add_optional_service(node.clone().map(NodeServer::new))
        .serve_with_incoming(connections);
    if let Some(node) = node {
        tokio::spawn(node.watch());
    }
    let registration = arguments.register.map(|directory| directory.join(format!("{DRIVER}-reg.sock")));
    let registered = async {
        match &registration {
            Some(path) => registration::serve(listen(path)?, socket).await,
            None => std::future::pending().await,
        }
    };
    let mut stop = StopSignals::catch()?;
    tracing::info!(socket, "serving");
    let ended = tokio::select! {
        served = server => served.map_err(Failure::from),
        failed = registered => failed,
        () = stop.recv() => Ok(()),
    };
    registration.iter().for_each(|path| drop(std::fs::remove_file(path)));
    ended
}

/// Listens on a socket that only this user can use, in place of the one that an earlier process has left.
fn listen(path: &Path) -> Result<UnixListener, Failure> {
    let bind = || {
        if std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
            std::fs::remove_file(path)?;
        }
        path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let listener = UnixListener::bind(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).map(|()| listener)
    };
    bind().map_err(|error| format!("cannot listen at {}: {error}", path.display()).into())
}

fn capabilities(types: &[i32]) -> Answer<proto::Capabilities> {
    let capability = |kind: &i32| proto::Capability { rpc: Some(proto::CapabilityType { r#type: *kind }) };
    Ok(Response::new(proto::Capabilities { capabilities: types.iter().map(capability).collect() }))
}

/// A size or a count for a field of the protocol.
fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
