//! Checks that what `/etc/fstab` and `/etc/crypttab` put on gemel's disks waits for the network.

use std::collections::BTreeSet;
use std::path::Path;

use crate::multipath_defaults::OWN_WWIDS;
use crate::{Machine, Report};

/// A line of either file: two names, and the options in the fourth field.
struct Entry<'a>(&'a str, &'a str, &'a str);

impl Entry<'_> {
    fn has(&self, wanted: &[&str]) -> bool {
        self.2.split(',').any(|option| wanted.contains(&option))
    }
}

impl Machine {
    /// `paths` are the kernel's names of gemel's disks.
    pub(crate) fn check_tables(&self, paths: &BTreeSet<String>, report: &mut Report) {
        let [fstab, crypttab] = ["/etc/fstab", "/etc/crypttab"].map(|file| report.checked(self.read(file)));
        let is_own = |name: &String| self.sysfs().stack(name).iter().any(|below| paths.contains(below));
        let mut points = Vec::new();
        for entry @ Entry(source, point, _) in entries(&fstab) {
            match self.device_name(source) {
                Some(name) if is_own(&name) => {
                    check_mount(&entry, &name, report);
                    points.push(point);
                }
                None if !entry.has(&["noauto"])
                    && (source.contains(&OWN_WWIDS[1..]) || source.starts_with("/dev/gemel/")) =>
                {
                    let message = format!("{source}, for {point}, does not exist");
                    report.add("disk-missing", message, "check `gemel access list`, and /etc/fstab");
                }
                _ => {}
            }
        }
        // systemd orders these before the network, and also after their disk.
        let is_early = |entry: &Entry| !entry.has(&["_netdev", "noauto"]);
        for entry @ Entry(source, point, _) in entries(&fstab).filter(|entry| entry.has(&["bind", "rbind"])) {
            if points
                .iter()
                .any(|mounted| [source, point].iter().any(|path| Path::new(path).starts_with(mounted)))
            {
                points.push(point);
                if is_early(&entry) {
                    let message =
                        format!("the bind mount {point} needs a gemel disk before the network is up");
                    report.add("fstab-options", message, "give it the options _netdev,nofail in /etc/fstab");
                }
            }
        }
        for Entry(name, source, _) in entries(&crypttab).filter(is_early) {
            if self.device_name(source).as_ref().is_some_and(is_own) {
                let message =
                    format!("the encrypted device {name} needs a gemel disk before the network is up");
                let action = "give it the options _netdev,nofail in /etc/crypttab, and enable remote-cryptsetup.target";
                report.add("crypttab-options", message, action);
            }
        }
    }

    /// The kernel's name for a path or a tag such as `UUID=…`.
    fn device_name(&self, source: &str) -> Option<String> {
        let file = match source.split_once('=') {
            Some((tag, value)) => format!("/dev/disk/by-{}/{}", tag.to_lowercase(), value.trim_matches('"')),
            None => source.to_owned(),
        };
        Some(self.path(file).canonicalize().ok()?.file_name()?.to_str()?.to_owned())
    }
}

fn entries(text: &str) -> impl Iterator<Item = Entry<'_>> {
    text.lines().filter_map(|line| {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        Some(Entry(words.next()?, words.next()?, words.nth(1).unwrap_or_default()))
    })
}

fn check_mount(entry @ Entry(source, point, _): &Entry, name: &str, report: &mut Report) {
    if name.starts_with("sd") || *source == format!("/dev/{name}") {
        let message = format!(
            "/etc/fstab mounts {point} from {source}, which is one path or may be another disk after a reboot"
        );
        report.add("fstab-device", message, "use the disk's name from this list");
    }
    let waits = entry.has(&["_netdev"])
        && entry.has(&["x-systemd.device-timeout=0", "x-systemd.device-timeout=infinity"]);
    if !waits && !entry.has(&["noauto"]) {
        let action = "give it the options _netdev,nofail,x-systemd.device-timeout=0 in /etc/fstab";
        report.add(
            "fstab-options",
            format!("{point} is not mounted if this host boots before the array"),
            action,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_mounts_and_encrypted_devices_need_the_network_too() {
        let root = tempfile::tempdir().unwrap();
        let (machine, mut report) = (Machine::at(root.path()), Report::default());
        let fstab = "/srv/data/a /a none bind\n/dev/gemel/data /srv/data ext4 _netdev,x-systemd.device-timeout=0\n\
                     /srv/data/b /b none bind,_netdev\n/b/c /c none rbind\n/srv/database /d none bind";
        let crypttab = "early /dev/gemel/data\nlate /dev/gemel/data none luks,_netdev\nlocal /dev/vda";
        for (file, text) in
            [("/dev/gemel/data", ""), ("/dev/vda", ""), ("/etc/fstab", fstab), ("/etc/crypttab", crypttab)]
        {
            machine.install(file, text).unwrap();
        }
        machine.check_tables(&BTreeSet::from(["data".to_owned()]), &mut report);
        let named =
            Vec::from_iter(report.problems.iter().filter_map(|problem| problem.message.split(' ').nth(3)));
        assert_eq!(named, ["/a", "/c", "early"]);
    }
}
