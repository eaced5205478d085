//! Skewed reads whose hot tenth fits the read cache, beside tgtd on the page cache.

use std::fs::File;
use std::num::NonZero;
use std::path::Path;
use std::time::{Duration, Instant};

use gemel_load::Workload;
use rustix::fs::{Advice, fadvise};

use crate::case::{Case, SKEWED_READ_32};
use crate::gemeld::{self, Shape, Site};
use crate::profile::Profile;
use crate::suite::{Group, Suite};
use crate::target::{Portal, Sample, Target, Volume};
use crate::tgtd::{self, Tgtd};
use crate::{Result, process};

pub const GROUP: Group = Group { name: "cache", cases: &[SKEWED_READ_32], space_gib: || Ok(10), run };

const VOLUME_BYTES: u64 = 2000 << 20;
/// The hot tenth, and a quarter more.
const CACHE_BYTES: u64 = VOLUME_BYTES / 8;

/// The page cache has no limit of its own, so each round begins with only as much of the file in it as gemeld may keep.
struct PageCached(Tgtd, File);

fn run(suite: &mut Suite, folder: &Path) -> Result<()> {
    let site = Site::start(
        &folder.join("node"),
        &Shape { disk_gib: 2, cache_bytes: CACHE_BYTES, ..Shape::default() },
    )?;
    let mut own = Volume::new(gemeld::CURRENT, site.filled_volume("bench", VOLUME_BYTES)?);
    let file = folder.join("plain.img");
    process::prewrite(&file, VOLUME_BYTES)?;
    let mut peer = PageCached(Tgtd::start(folder, tgtd::CACHE, &file)?, File::open(&file)?);
    for portal in [&own.portal, peer.0.portal()] {
        warm(&Portal { bytes: VOLUME_BYTES / 10, ..portal.clone() })?;
    }
    suite.settle(&own.processes())?;
    suite.compare(GROUP.cases, &mut [&mut own, &mut peer])
}

/// Reads all of `portal` again and again, for as long as the read cache takes to grow by so much.
pub(crate) fn warm(portal: &Portal) -> Result<()> {
    const GROWTH_PER_SECOND: u64 = 8 << 20;
    let (began, mut load) = (Instant::now(), portal.open(Workload::sequential(0, 4096, 32))?);
    while began.elapsed().as_secs() <= portal.bytes / GROWTH_PER_SECOND {
        load.run_once()?;
    }
    load.close()?;
    Ok(())
}

impl Target for PageCached {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn processes(&self) -> Vec<u32> {
        self.0.processes()
    }

    fn measure(&mut self, case: &Case, window: Duration, profile: &mut Profile) -> Result<Sample> {
        fadvise(&self.1, CACHE_BYTES, NonZero::new(VOLUME_BYTES - CACHE_BYTES), Advice::DontNeed)?;
        self.0.measure(case, window, profile)
    }
}
