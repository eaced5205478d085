//! Keeps multipath away from the host's other disks, where it is gemel that turns multipath on.
//!
//! RHEL runs multipathd only if `/etc/multipath.conf` exists, and builds it with `find_multipaths off`, which takes every
//! disk. With `strict`, it takes only registered WWIDs. The setting goes into the main file, so that one in `conf.d` wins.

use crate::{HostError, Machine};
use gemel_service::text::decode_lossy;

impl Machine {
    /// Whether an earlier release has written the file, without the setting.
    pub(crate) fn has_outdated_defaults(&self) -> Result<bool, HostError> {
        self.read(FILE).map(|text| text.contains(HEAD) && mode(&text).is_none())
    }

    /// Adds the setting, unless the administrator has chosen one or runs multipath with a file of their own.
    pub(crate) async fn restrict_multipath(&self) -> Result<(), HostError> {
        let Some(contents) = self.read_bytes(FILE)? else {
            return self.install(FILE, with_strict(HEAD.as_bytes())).map(drop);
        };
        let text = decode_lossy(&contents);
        if mode(&text).is_some() || (!text.contains(HEAD) && self.uses_multipathd().await) {
            return Ok(());
        }
        let took_all = text == HEAD && matches!(self.effective_mode().await.as_deref(), Some("off" | "no"));
        self.install(FILE, with_strict(&contents))?;
        if took_all && self.effective_mode().await.as_deref() == Some("strict") {
            self.release_other_disks().await?;
        }
        Ok(())
    }

    /// Whether the service runs without gemel starting it.
    async fn uses_multipathd(&self) -> bool {
        !self.has_systemd()
            || self.run(&["systemctl", "is-enabled", "multipathd"]).await.is_ok()
            || self.run(&["systemctl", "is-active", "multipathd"]).await.is_ok()
    }

    async fn effective_mode(&self) -> Option<String> {
        mode(&self.run(&["multipath", "-t"]).await.ok()?).map(str::to_owned)
    }

    /// multipath has registered each disk that it took. Something may depend on one that is open or has several paths.
    async fn release_other_disks(&self) -> Result<(), HostError> {
        let maps = self.run(&["multipathd", "show", "maps", "raw", "format", "%n %w %N"]).await;
        for line in maps.unwrap_or_default().lines() {
            let [name, wwid, "1"] = Vec::from_iter(line.split_whitespace())[..] else { continue };
            if wwid.starts_with(OWN_WWIDS) {
                continue;
            }
            match self.run(&["multipath", "-f", name]).await {
                Ok(_) => self.unclaim(wwid).await?,
                Err(error) => tracing::warn!(wwid, %error, "multipath keeps a disk that is not gemel's"),
            }
        }
        Ok(())
    }
}

/// The value of `find_multipaths` in a configuration.
fn mode(text: &str) -> Option<&str> {
    text.lines().find_map(|line| words(line).skip_while(|word| *word != "find_multipaths").nth(1))
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    let active = line.split(['#', '!']).next().unwrap_or_default();
    active
        .split(|letter: char| letter.is_whitespace() || "\"{".contains(letter))
        .filter(|word| !word.is_empty())
}

/// All other bytes stay.
fn with_strict(contents: &[u8]) -> Vec<u8> {
    let mut lines =
        Vec::from_iter(contents.strip_suffix(b"\n").unwrap_or(contents).split(|byte| *byte == b'\n'));
    match lines.iter().position(|line| words(&decode_lossy(line)).eq(["defaults"])) {
        Some(index) => lines.insert(index + 1, SETTING.as_bytes()),
        None => lines.extend(["defaults {", SETTING, "}"].map(str::as_bytes)),
    }
    lines.push(b"");
    lines.join(&b'\n')
}

const FILE: &str = "/etc/multipath.conf";
/// Earlier releases wrote only this.
const HEAD: &str = "# Written by gemel, because there was none. See also /etc/multipath/conf.d.\n";
const SETTING: &str =
    "    # Added by gemel: take only the disks in /etc/multipath/wwids.\n    find_multipaths strict";
pub(crate) const OWN_WWIDS: &str = "3602676d";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_keeps_its_other_bytes() {
        let (start, end, setting) = (&b"# caf\xe9\r\ndefaults {\r\n"[..], b"}\r\n", SETTING.as_bytes());
        assert_eq!(with_strict(&[start, end].concat()), [start, setting, b"\n", end].concat());
        assert_eq!(with_strict(b"# caf\xe9"), [b"# caf\xe9\ndefaults {\n", setting, b"\n}\n"].concat());
    }
}
