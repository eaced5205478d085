//! Debian's tgtd on a plain file, in the ways it can treat that file.

use std::path::Path;
use std::time::Duration;

use gemel_load::Endpoint;

use crate::Result;
use crate::case::Case;
use crate::process::{Server, free_port};
use crate::profile::Profile;
use crate::target::{Portal, Sample, Target, Volume};

/// The names of the targets: through the page cache, with O_DIRECT, with O_SYNC, and with both, which is what gemel promises.
pub const CACHE: &str = "tgtd-cache";
pub const DIRECT: &str = "tgtd-direct";
pub const SYNC: &str = "tgtd-sync";
pub const DURABLE: &str = "tgtd-durable";

pub struct Tgtd {
    volume: Volume,
    /// Ends the process when the group is over.
    _server: Server,
}

impl Tgtd {
    /// Serves a prewritten file in the mode that `name` stands for.
    pub fn start(folder: &Path, name: &'static str, file: &Path) -> Result<Self> {
        let port = free_port()?;
        let target_name = format!("iqn.2026-11.io.gemel.bench:{name}");
        let options: &[&str] = match name {
            DIRECT => &["--bsoflags", "direct"],
            SYNC => &["--bsoflags", "sync"],
            DURABLE => &["--bsoflags", "direct:sync"],
            _ => &[],
        };
        let server = gemel_counterparts::tgtd::Tgtd::start(folder, port, &target_name, file, options)?.server;
        let endpoint = Endpoint { lun: 1, ..Endpoint::new(([127, 0, 0, 1], port).into(), &target_name) };
        let portal = Portal { endpoint, bytes: file.metadata()?.len(), processes: vec![server.id()] };
        Ok(Self { volume: Volume::new(name, portal), _server: server })
    }

    pub fn portal(&self) -> &Portal {
        &self.volume.portal
    }
}

impl Target for Tgtd {
    fn name(&self) -> &'static str {
        self.volume.name()
    }

    fn processes(&self) -> Vec<u32> {
        self.volume.processes()
    }

    fn measure(&mut self, case: &Case, window: Duration, profile: &mut Profile) -> Result<Sample> {
        self.volume.measure(case, window, profile)
    }
}
