//! Arguments of `gemel setup`. The pages themselves are in `gemel-setup`, which builds on the console.

use std::net::{Ipv4Addr, SocketAddr};

use clap::Args;

use super::cluster::args::LocalArguments;

/// `gemel setup`
#[derive(Debug, Args)]
pub struct SetupArguments {
    /// Address and port of the setup wizard; the port is closed when setup ends.
    #[arg(long, value_name = "IP:PORT", default_value_t = SocketAddr::from((Ipv4Addr::UNSPECIFIED, PORT)))]
    pub listen: SocketAddr,
    /// Command that starts the service, instead of systemctl.
    #[arg(long, value_name = "COMMAND")]
    pub start: Option<String>,
    /// Disks, addresses and paths of this machine. Disks given here are offered in addition to the unused ones.
    #[command(flatten)]
    pub local: LocalArguments,
}

/// The default port, which follows the ports of the service.
const PORT: u16 = 3264;
