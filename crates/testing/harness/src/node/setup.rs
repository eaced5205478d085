//! The ways in which real servers differ: block devices or files, I/O threads, discard, encryption and the I/O engine.
//! Each test gets a combination from its name, so that the suite covers all of them and a failure repeats.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs;

/// How a test's nodes reach their disks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setup {
    /// `None` leaves the choice to the node.
    pub io_threads: Option<usize>,
    pub has_thread_engine: bool,
    pub discards: bool,
    pub is_encrypted: bool,
    /// Loop devices instead of files.
    pub has_devices: bool,
    pub has_small_cache: bool,
}

impl Setup {
    /// The combination whose choices are the five lowest bits of `number`.
    pub fn numbered(number: u32) -> Self {
        let [has_io_threads, has_thread_engine, discards, is_encrypted, has_devices] =
            std::array::from_fn(|bit| number >> bit & 1 == 1);
        let io_threads = Some(if has_io_threads { 3 } else { 1 });
        Self { io_threads, has_thread_engine, discards, is_encrypted, has_devices, has_small_cache: true }
    }

    /// The combination of the calling test, or the one that `GEMEL_TEST_SETUP` numbers. Benchmarks get the defaults.
    pub fn of_this_test() -> Self {
        let thread = std::thread::current();
        let Some(name) = thread.name().filter(|name| *name != "main") else { return Self::default() };
        let of_name =
            || name.bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into())) % 251;
        let given = std::env::var("GEMEL_TEST_SETUP").map(|number| number.parse().expect("a number"));
        let setup = Self::numbered(given.unwrap_or_else(|_| of_name()));
        Self { has_devices: setup.has_devices && !programs::are_simulated(), ..setup }
    }

    /// The same for a test that reads, damages or replaces the files of its disks.
    pub fn on_plain_files() -> Self {
        Self { is_encrypted: false, has_devices: false, ..Self::of_this_test() }
    }

    /// The configuration line for the I/O threads, of which the test may ask for a `count`.
    pub fn io_threads_line(self, count: Option<usize>) -> String {
        count.or(self.io_threads).map(|count| format!("io_threads = {count}\n")).unwrap_or_default()
    }

    /// The `[pool]` lines of the node in `home`: those that the test has `given`, and the other keys of this setup.
    pub fn pool_lines(self, home: &Path, given: &str) -> String {
        let key_file = home.join("pool.key");
        let own = [
            // Small, so that reads meet what a test has done to the disks.
            (self.has_small_cache, "cache_memory", "\"256K\"".to_owned()),
            (self.has_thread_engine, "engine", "\"threads\"".to_owned()),
            (self.discards, "discard", "true".to_owned()),
            (self.is_encrypted, "key_file", format!("{key_file:?}")),
        ];
        let mut lines = given.to_owned();
        for (_, key, value) in own.iter().filter(|(is_chosen, key, _)| *is_chosen && !given.contains(key)) {
            lines += &format!("\n{key} = {value}");
        }
        if self.is_encrypted && !key_file.exists() {
            let created = Command::new(programs::gemeld()).args(["key", "new"]).arg(key_file).output();
            assert!(created.expect("gemeld can be run").status.success(), "a key can be created");
        }
        lines
    }

    /// If this setup has devices, moves the file at `path` behind a loop device, to which `path` then links.
    pub fn attach(self, path: &Path) -> Option<LoopDevice> {
        let device = LoopDevice::attach(self.has_devices.then_some(path)?)
            .inspect_err(|reason| {
                gemel_test_support::skip(&format!("files instead of loop devices: {reason}"))
            })
            .ok()?;
        std::fs::rename(path, path.with_extension("backing")).expect("the file can be renamed");
        std::os::unix::fs::symlink(&device.path, path).expect("a link can be made");
        Some(device)
    }
}

/// A loop device. The kernel detaches it when this and all other users have closed it, even if they were killed.
pub struct LoopDevice {
    pub path: PathBuf,
    _open: File,
}

impl LoopDevice {
    pub fn attach(file: &Path) -> Result<Self, String> {
        let losetup = |arguments: &[&str], path: &Path| {
            let output = Command::new("losetup").args(arguments).arg(path).output();
            let output = output.map_err(|error| format!("losetup: {error}"))?;
            let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
            if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
        };
        let path = PathBuf::from(losetup(&["--find", "--show"], file)?);
        let open = File::open(&path);
        losetup(&["--detach"], &path)?;
        Ok(Self { _open: open.map_err(|error| error.to_string())?, path })
    }
}
