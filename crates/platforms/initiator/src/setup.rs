//! Sets up iSCSI, multipath, NVMe, udev and LVM on a host, for gemel's disks only. Nothing is restarted.

use std::io::Read;

use rustix::fs::FlockOperation;

use crate::nvme::FABRICS;
use crate::{HostError, Machine, Owner, map_uuid};
use gemel_client::Protocol;
use gemel_service::text::decode_lossy;

impl Machine {
    pub(crate) async fn prepare_iscsi(&self) -> Result<(), HostError> {
        let multipath = multipath_settings();
        let applied = [multipath.as_str(), UDEV_RULES].concat();
        let files = [(MULTIPATH_FILE, multipath.as_str()), (UDEV_FILE, UDEV_RULES), (APPLIED_FILE, &applied)];
        let is_current = || -> Result<bool, HostError> {
            Ok(!self.has_outdated_defaults()?
                && files.iter().all(|(path, text)| self.is_installed(path, text)))
        };
        if is_current()? {
            return Ok(());
        }
        let _lock = self.lock("setup", FlockOperation::NonBlockingLockExclusive).await?;
        if is_current()? {
            return Ok(());
        }
        self.remove(APPLIED_FILE)?;
        self.run(&["iscsiadm", "--version"]).await?;
        self.install(MULTIPATH_FILE, &multipath)?;
        self.install(UDEV_FILE, UDEV_RULES)?;
        self.restrict_multipath().await?;
        if self.has_systemd() {
            self.run(&["systemctl", "start", "iscsid", "multipathd"]).await?;
        }
        self.multipathd(&["reconfigure"]).await?;
        self.run(&["udevadm", "control", "--reload"]).await?;
        self.install(APPLIED_FILE, &applied).map(drop)
    }

    pub(crate) async fn prepare_nvme(&self) -> Result<(), HostError> {
        if [NVME_APPLIED_FILE, NVME_UDEV_FILE].iter().all(|path| self.is_installed(path, NVME_UDEV_RULES)) {
            return Ok(());
        }
        let _lock = self.lock("setup", FlockOperation::NonBlockingLockExclusive).await?;
        self.load_nvme().await?;
        self.run(&["dmsetup", "version"]).await?;
        // Reading the file lists the options that the kernel knows. Each read returns them again.
        let mut options = [0; 4096];
        let listed = std::fs::File::open(self.path(FABRICS)).and_then(|mut file| file.read(&mut options));
        if !listed
            .is_ok_and(|count| String::from_utf8_lossy(&options[..count]).contains("dhchap_ctrl_secret"))
        {
            let reason =
                "this kernel has no NVMe authentication (CONFIG_NVME_HOST_AUTH): use a newer one, or iSCSI";
            return Err(HostError::Local(reason.to_owned()));
        }
        self.install(NVME_UDEV_FILE, NVME_UDEV_RULES)?;
        self.run(&["udevadm", "control", "--reload"]).await?;
        self.install(NVME_APPLIED_FILE, NVME_UDEV_RULES).map(drop)
    }

    pub(crate) async fn load_nvme(&self) -> Result<(), HostError> {
        if !self.path("/sys/module/nvme_tcp").exists() {
            self.run(&["modprobe", "nvme-tcp"]).await?;
        }
        self.check_nvme_multipath()
    }

    pub(crate) fn check_nvme_multipath(&self) -> Result<(), HostError> {
        let reason = "this kernel's NVMe multipath is off: boot it with nvme_core.multipath=Y, or use iSCSI";
        let is_on = match self.read("/sys/module/nvme_core/parameters/multipath")?.trim() {
            // Where it cannot be switched off, as on RHEL 10, only its other parameters exist.
            "" => self.path("/sys/module/nvme_core/parameters/iopolicy").exists(),
            switch => switch == "Y",
        };
        is_on.then_some(()).ok_or_else(|| HostError::Local(reason.to_owned()))
    }

    /// Keeps the host's LVM from seeing the volume groups of guests. Does nothing on a host without LVM.
    ///
    /// # Errors
    /// If the filter cannot be added. The configuration is then as it was.
    pub async fn hide_guests_from_lvm(&self) -> Result<(), HostError> {
        let unfiltered =
            || self.read_bytes(LVM_FILE).map(|read| read.filter(|contents| !has_filter(contents)));
        if unfiltered()?.is_none() {
            return Ok(());
        }
        let _lock = self.lock("setup", FlockOperation::NonBlockingLockExclusive).await?;
        let Some(before) = unfiltered()? else { return Ok(()) };
        self.install(LVM_FILE, with_filter(&before))?;
        match self.run(&["lvmconfig", "devices/global_filter"]).await {
            Ok(filter) if filter.contains(LVM_FILTER) => Ok(()),
            _ => {
                self.install(LVM_FILE, &before)?;
                Err(HostError::Local(format!("add {LVM_FILTER} at the start of global_filter in {LVM_FILE}")))
            }
        }
    }
}

/// The directory of the links that have the volumes' names.
pub(crate) fn link_directory(owner: Owner) -> &'static str {
    match owner {
        Owner::Host => "/dev/gemel",
        Owner::Guest => "/dev/gemel-guest",
    }
}

/// The files by which udev knows a guest's disk: by its UUID in the device mapper, and by its SCSI paths' identifier.
pub(crate) fn guest_markers(protocol: Protocol, wwid: &str) -> [String; 2] {
    [map_uuid(protocol, wwid), wwid.replacen('3', "naa.", 1)]
        .map(|name| format!("/run/gemel-initiator/guests/{name}"))
}

/// The section for gemel's disks, without the defaults that would apply to others.
fn multipath_settings() -> String {
    let shipped = include_str!("../../../../deploy/hosts/multipath-gemel.conf");
    format!("{MULTIPATH_HEAD}{}", &shipped[shipped.find("devices {").unwrap_or(0)..])
}

fn has_filter(contents: &[u8]) -> bool {
    decode_lossy(contents)
        .lines()
        .any(|line| !line.trim_start().starts_with('#') && line.contains(LVM_FILTER))
}

/// Puts the pattern at the start of each `global_filter`, or adds one. All other bytes stay.
fn with_filter(contents: &[u8]) -> Vec<u8> {
    let mut changed = Vec::new();
    for line in contents.split_inclusive(|byte| *byte == b'\n') {
        let is_filter = line.trim_ascii_start().starts_with(b"global_filter");
        match line.iter().position(|byte| *byte == b'[').filter(|_| is_filter) {
            Some(at) => {
                changed.extend([&line[..=at], b" ", LVM_FILTER.as_bytes(), b", ", &line[at + 1..]].concat())
            }
            None => changed.extend(line),
        }
    }
    if changed == contents {
        changed.extend(format!("\ndevices {{\n\tglobal_filter = [ {LVM_FILTER} ]\n}}\n").bytes());
    }
    changed
}

const MULTIPATH_FILE: &str = "/etc/multipath/conf.d/gemel-initiator.conf";
const MULTIPATH_HEAD: &str = "\
# Written by gemel. Put changes into a file whose name sorts after this one.
blacklist_exceptions {
    wwid \"^3602676d\"
    device {
        vendor  \"GEMEL\"
        product \"VOLUME\"
    }
}
";
const UDEV_FILE: &str = "/etc/udev/rules.d/59-gemel-guests.rules";
const UDEV_RULES: &str = include_str!("../rules/59-gemel-guests.rules");
const NVME_UDEV_FILE: &str = "/etc/udev/rules.d/59-gemel-nvme.rules";
/// The link of a namespace is for LVM's filter.
const NVME_UDEV_RULES: &str = include_str!("../rules/59-gemel-nvme.rules");
const NVME_APPLIED_FILE: &str = "/run/gemel-initiator/applied-nvme";
/// What the services have loaded since the machine booted.
const APPLIED_FILE: &str = "/run/gemel-initiator/applied";
const LVM_FILE: &str = "/etc/lvm/lvm.conf";
const LVM_FILTER: &str = "\"r|^/dev/gemel-guest/|\"";

#[cfg(test)]
mod tests {
    use super::*;

    /// `scripts/try-udev.sh` runs the rules with these files.
    #[test]
    fn a_guest_is_marked_under_the_names_that_udev_sees() {
        assert_eq!(
            guest_markers(Protocol::Iscsi, "3602676d3"),
            ["/run/gemel-initiator/guests/mpath-3602676d3", "/run/gemel-initiator/guests/naa.602676d3"]
        );
    }

    #[test]
    fn the_filter_of_lvm_keeps_its_other_patterns() {
        let proxmox = "devices {\n\t# global_filter = [ \"a|.*|\" ]\n}\ndevices {\n\t global_filter=[\"r|/dev/zd.*|\"]\n}\n";
        let changed = with_filter(proxmox.as_bytes());
        assert_eq!(changed, proxmox.replace("=[", &format!("=[ {LVM_FILTER}, ")).as_bytes());
        assert!(has_filter(&changed) && !has_filter(proxmox.as_bytes()));
    }

    #[test]
    fn the_file_of_lvm_keeps_its_other_bytes() {
        let start = b"# r\xe9gl\xe9 \xe0 la main\r\ndevices {\r\n";
        for end in [&b"}"[..], b"global_filter = [ \"a|.*|\" ] # \xe9\r\n}\r\n"] {
            let changed = with_filter(&[start, end].concat());
            assert!(has_filter(&changed) && changed.starts_with(start));
            assert_eq!(changed.ends_with(b"\"a|.*|\" ] # \xe9\r\n}\r\n"), end != b"}");
        }
    }

    #[tokio::test]
    async fn only_a_host_without_lvm_goes_without_the_filter_silently() {
        let root = tempfile::tempdir().unwrap();
        let machine = Machine::at(root.path());
        machine.hide_guests_from_lvm().await.unwrap();
        // This machine has no lvmconfig to confirm the filter, so the edit is undone.
        machine.install(LVM_FILE, b"# caf\xe9\r\n").unwrap();
        let error = machine.hide_guests_from_lvm().await.unwrap_err().to_string();
        assert!(
            error.contains("global_filter") && machine.is_installed(LVM_FILE, b"# caf\xe9\r\n"),
            "{error}"
        );
        machine.remove(LVM_FILE).unwrap();
        std::fs::create_dir(machine.path(LVM_FILE)).unwrap();
        let error = machine.hide_guests_from_lvm().await.unwrap_err().to_string();
        assert!(error.contains("cannot read") && error.contains(LVM_FILE), "{error}");
    }

    #[test]
    fn multipath_is_set_up_for_no_other_disks() {
        let settings = multipath_settings();
        assert!(
            settings.contains("prio")
                && !settings.contains("defaults")
                && !settings.contains("find_multipaths")
        );
    }
}
