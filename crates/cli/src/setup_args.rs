//! Arguments of `gemel setup`. The pages themselves are in `gemel-setup`, which builds on the console.

use std::net::{Ipv4Addr, SocketAddr};

use clap::Args;

use super::cluster::args::LocalArguments;

/// `gemel setup`
#[derive(Debug, Args)]
pub struct SetupArguments {
    /// Address and port for the browser; closed again at the end.
    #[arg(long, value_name = "IP:PORT", default_value_t = SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)))]
    pub listen: SocketAddr,
    /// Command that starts the service, instead of systemctl.
    #[arg(long, value_name = "COMMAND")]
    pub start: Option<String>,
    /// What the node has on this machine; disks that are named are offered beside those that look unused.
    #[command(flatten)]
    pub local: LocalArguments,
}

/// The port when none is given: those before it are the service's.
const PORT: u16 = 3264;
