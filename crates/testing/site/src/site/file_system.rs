//! A file system of its own under one node's sparse disks, which something else can fill. On real machines, that needs root.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::world::Simulator;

pub struct FileSystem(PathBuf, Option<&'static dyn Simulator>);

impl FileSystem {
    pub fn mount(folder: PathBuf, simulator: Option<&'static dyn Simulator>) -> Self {
        fs::create_dir(&folder).unwrap();
        let mount =
            || Command::new("mount").args(["-t", "tmpfs", "-o", "size=512M", "disks"]).arg(&folder).status();
        assert!(simulator.is_some() || mount().unwrap().success(), "`fill-file-system` needs root");
        Self(folder, simulator)
    }

    /// Moves a blank disk here, and leaves a link.
    pub fn take(&self, disk: &str) {
        let place = self.0.join(Path::new(disk).file_name().unwrap());
        File::create(&place).unwrap().set_len(fs::metadata(disk).unwrap().len()).unwrap();
        fs::remove_file(disk).unwrap();
        symlink(place, disk).unwrap();
    }

    pub fn set_full(&self, is_full: bool) {
        if let Some(simulator) = self.1 {
            let disks =
                fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().path().display().to_string());
            return simulator.set_full(&Vec::from_iter(disks.filter(|_| is_full)));
        }
        let filler = File::create(self.0.join("filler")).unwrap();
        // The node may take some of the space meanwhile.
        while is_full && let Ok(free @ 1..) = statvfs(&self.0).map(|usage| usage.f_bavail * usage.f_frsize) {
            let _ = fallocate(&filler, FallocateFlags::empty(), filler.metadata().unwrap().len(), free);
        }
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
