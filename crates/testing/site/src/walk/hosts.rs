//! Checked I/O. The host `io` is given the volume as a LUN, uses its protocol, and retries on either path as multipath does.

use std::thread;
use std::time::Duration;

use gemel_load::Endpoint;
use serde_json::json;

use super::{Checked, Walk};
use crate::act::{Act, size};
use crate::contents::{Contents, PAGE, Pattern, Write};
use crate::model::Outcome;
use crate::oracles::{Violation, data, isolation, truth};
use crate::site::host::{IQN, IoError, NQN, Path};
use crate::site::{FLOATING_PORTAL, ISCSI_PORT, NVME_PORT};
use crate::view::{Cluster, Fields, Volume};

impl Walk {
    /// `write VOLUME OFFSET LENGTH PATTERN`
    pub(super) fn write(&mut self, act: &Act) -> Checked<Outcome> {
        let (offset, bytes) = (size(act.argument(1)), size(act.argument(2)));
        let Some(volume) =
            self.usable(act).filter(|volume| !volume.is_replica() && offset < volume.size_bytes())
        else {
            return self.write_during_import(act);
        };
        let pattern = match act.argument(3) {
            "zeros" => Pattern::Zeros,
            "text" => Pattern::Text,
            "sealed" => Pattern::Sealed,
            _ => Pattern::Random,
        };
        let pages = offset / PAGE..volume.size_bytes().min(offset + bytes) / PAGE;
        let write =
            Write { pages, pattern, number: self.report.outcomes.len() as u32, is_acknowledged: false };
        self.plain_bytes += match pattern {
            Pattern::Zeros => 0,
            Pattern::Text if volume.facts["compress"] == true => bytes / 8,
            _ => bytes,
        };
        self.expect_growth(bytes);
        let (old, began_ms) = (self.model.of(&volume).current.clone(), self.site.now_ms());
        self.model.of(&volume).set(old.clone().with(&write), began_ms);
        let is_acknowledged =
            self.on_any_path(self.portal_for(act, &volume), &volume, |path| path.write(&write))?.is_some();
        self.model.of(&volume).set(old.with(&Write { is_acknowledged, ..write }), self.site.now_ms());
        self.refresh()?;
        if is_acknowledged {
            self.causes.written_ms.insert(volume.wwid().to_owned(), began_ms);
            self.check_served(&volume);
            return Ok(Outcome::Accepted);
        }
        let volume = self.view.volumes.get(volume.wwid()).unwrap_or(&volume);
        self.record(
            isolation::check_no_space(volume, bytes, &self.causes).filter(|_| !volume.is_superseded()),
        );
        Ok(Outcome::Refused)
    }

    /// The node that an act addresses. Without one, the host has only the floating address, if there is one for the volume.
    fn portal_for(&self, act: &Act, volume: &Volume) -> &'static str {
        let floats = volume.facts["mirrored"] == true && volume.facts["protocol"] != "nvme";
        let has_address = act.caller.is_empty() && self.site.floating_holders().is_some();
        // Then each node has only its own volumes (hosts.md).
        let are_apart = self.unreachable.is_empty()
            && self.site.links.iter().any(|link| link.ends == ["a", "b"] && link.is_cut());
        if floats && has_address && !are_apart { FLOATING } else { self.node_for(act) }
    }

    /// During a fault, each node that has its links knows that a volume is served. That includes one that cannot store its state.
    fn check_served(&mut self, volume: &Volume) {
        let nodes = self.nodes(Cluster::Pair).into_iter().chain(self.without_system_disk);
        for node in Vec::from_iter(nodes.filter(|_| self.is_disturbed && volume.cluster == Cluster::Pair)) {
            let (mut found, has_system_disk) = (None, self.without_system_disk != Some(node));
            for _ in 0..STATUS_DELAY_SECONDS {
                let status = self.site.get(node, "/status").unwrap_or_default();
                found = truth::check_served(node, &status, volume, has_system_disk);
                if found.is_none() {
                    break;
                }
                thread::sleep(Duration::from_secs(1));
            }
            self.record(found);
            self.report.counts.add_check("statuses beside hosts");
        }
    }

    /// `copy TO FROM OFFSET LENGTH` has the array copy a range. It may refuse, and a host would then copy by itself.
    pub(super) fn copy(&mut self, act: &Act) -> Checked<Outcome> {
        let (offset, bytes) = (size(act.argument(2)), size(act.argument(3)));
        let fits = |volume: &Volume| {
            !volume.is_replica()
                && volume.facts["protocol"] != "nvme"
                && offset + bytes <= volume.size_bytes()
        };
        let from = self
            .view
            .find(act.cluster(), act.argument(1))
            .filter(|volume| !self.causes.lost.contains(volume.wwid()) && !self.is_importing(volume));
        let (Some(to), Some(from)) = (self.usable(act).filter(fits), from.cloned().filter(fits)) else {
            return Ok(Outcome::Inapplicable);
        };
        let (node, pages) = (self.node_for(act), offset / PAGE..(offset + bytes) / PAGE);
        // The host must have both.
        self.read_through(node, &from)?;
        self.plain_bytes += bytes;
        self.expect_growth(bytes);
        let (old, source) = (self.model.of(&to).current.clone(), self.model.of(&from).current.clone());
        self.model.of(&to).set(old.with_copy(&source, &pages, false), self.site.now_ms());
        let volumes = [&from, &to].map(|volume| (volume.wwid(), volume.facts.number("sector_bytes")));
        let copied = self.on_any_path(node, &to, |path| Ok(path.copy(volumes, &pages).is_ok()))?;
        let is_copied = copied == Some(true);
        self.model.of(&to).set(old.with_copy(&source, &pages, is_copied), self.site.now_ms());
        self.refresh().map(|()| if is_copied { Outcome::Accepted } else { Outcome::Refused })
    }

    /// `read VOLUME`. A replica may change between two commands, so it is checked by its snapshots and clones.
    pub(super) fn read(&mut self, act: &Act) -> Checked<Outcome> {
        let Some(volume) = self.usable(act).filter(|volume| !volume.is_replica()) else {
            return Ok(Outcome::Inapplicable);
        };
        let data = self.read_through(self.portal_for(act, &volume), &volume)?;
        self.check_served(&volume);
        let kind = if volume.facts["protocol"] == "nvme" { "NVMe reads" } else { "iSCSI reads" };
        self.compare(
            kind,
            volume.name(),
            &self.model.contents(Some(&volume), ""),
            volume.size_bytes(),
            &data,
        )?;
        Ok(Outcome::Accepted)
    }

    pub(super) fn read_through(&mut self, node: &'static str, volume: &Volume) -> Checked<Vec<u8>> {
        Ok(self.on_any_path(node, volume, |path| path.read(volume.size_bytes()))?.unwrap_or_default())
    }

    pub(super) fn compare(
        &mut self,
        kind: &'static str,
        what: &str,
        expected: &Contents,
        bytes: u64,
        data: &[u8],
    ) -> Checked {
        self.report.counts.add_check(if expected.is_known() { kind } else { "reads without a model" });
        data::check_read(&format!("{what} ({kind})"), expected, bytes, data)
    }

    pub(super) fn usable(&self, act: &Act) -> Option<Volume> {
        self.view
            .find(act.cluster(), act.argument(0))
            .filter(|volume| !self.causes.lost.contains(volume.wwid()) && !self.is_importing(volume))
            .cloned()
    }

    /// `None` if there is no space, or if the volume must take no writes.
    fn on_any_path<T>(
        &mut self,
        mut node: &'static str,
        volume: &Volume,
        io: impl Fn(&mut Path) -> Result<T, IoError>,
    ) -> Checked<Option<T>> {
        if node == FLOATING {
            self.report.counts.add_check("uses of the floating address");
        }
        self.eventually(|walk, waited| {
            let error = match walk.open_path(node, volume).and_then(|mut path| io(&mut path)) {
                Ok(result) => return Ok(Ok(Some(result))),
                Err(IoError::NoSpace) => return Ok(Ok(None)),
                Err(IoError::WriteProtected) => {
                    walk.refresh()?;
                    if walk.view.volumes.get(volume.wwid()).is_some_and(Volume::is_superseded) {
                        return Ok(Ok(None));
                    }
                    format!("{} through {node} is write-protected", volume.name())
                }
                Err(IoError::Other(error)) => format!("{} through {node}: {error}", volume.name()),
            };
            // Its only current copy may be on the node that is out. The status must say so.
            if walk.is_disturbed && waited > Duration::from_secs(4) {
                walk.refresh()?;
                if walk
                    .view
                    .volumes
                    .get(volume.wwid())
                    .is_some_and(|current| current.facts["state"] == "offline")
                    || walk.without_system_disk.is_some_and(|node| volume.is_only_on(node))
                    || volume.is_only_on("b") && walk.view.has_alert(volume.cluster, "disk-no-space")
                {
                    walk.end_faults();
                } else if waited.as_secs() > 2 * STATUS_DELAY_SECONDS {
                    walk.record([Violation::new("truth/unserved-volume-called-online", &error)]);
                }
            }
            let is_next = |other: &&str| *other != node && node != FLOATING;
            node = walk.nodes(volume.cluster).into_iter().find(is_next).unwrap_or(node);
            Ok(Err(Violation::new("isolation/not-served", error)))
        })
    }

    pub(super) fn open_path(&mut self, node: &str, volume: &Volume) -> Result<Path, IoError> {
        let (gateway, path) =
            (self.nodes(volume.cluster)[0], format!("/volumes/{}/access/host:io", volume.name()));
        let entry = self
            .site
            .get(gateway, &path)
            .or_else(|_| self.site.call(gateway, &format!("PUT {path}"), &json!({ "lun": "auto" })));
        let entry = entry.map_err(IoError::Other)?;
        let (name, port) =
            if volume.facts["protocol"] == "nvme" { (NQN, NVME_PORT) } else { (IQN, ISCSI_PORT) };
        let address = if node == FLOATING { FLOATING_PORTAL } else { self.site.address(node, port) };
        let endpoint = Endpoint::new(address, entry.text("target"));
        let endpoint =
            Endpoint { lun: entry.number("lun") as u8, initiator_name: name.to_owned(), ..endpoint };
        Path::open(&endpoint, volume.facts.number("sector_bytes"))
    }
}

const STATUS_DELAY_SECONDS: u64 = 12;
/// Stands for the node that has the floating address.
const FLOATING: &str = "the floating address";
