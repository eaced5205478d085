//! A node for the tests of exports and imports, with a folder of images that shell commands make.

use std::path::PathBuf;
use std::process::Command;

use super::service::{Service, errors};

/// A node, and a folder with `disk.raw`.
pub struct ImageSite {
    pub service: Service,
    pub folder: PathBuf,
    pub disk: Vec<u8>,
}

impl ImageSite {
    pub fn start() -> Self {
        let service = Service::serving();
        let folder = service.folder.path().join("images");
        std::fs::create_dir(&folder).unwrap();
        let mut disk = vec![0; 8 << 20];
        for at in (0..1 << 20).chain((5 << 20) + 512..6 << 20).chain((8 << 20) - 4096..8 << 20) {
            disk[at] = ((at * at) >> 9) as u8 | 1;
        }
        std::fs::write(folder.join("disk.raw"), &disk).unwrap();
        Self { service, folder, disk }
    }

    /// Runs a script in the folder. `as FORMAT FILE [OPTIONS]` converts `disk.raw`, and `gemel` asks the node.
    pub fn shell(&self, script: &str) {
        let script = format!(
            "as() {{ f=$1 to=$2; shift 2; qemu-img convert -f raw -O $f \"$@\" disk.raw \"$to\"; }}\n{script}"
        );
        let gemel = self.service.gemel_command(&[]);
        let words = Vec::from_iter(gemel.get_args().map(|word| format!("{word:?}"))).join(" ");
        let script = format!("gemel() {{ {:?} {words} \"$@\"; }}\n{script}", gemel.get_program());
        let output = Command::new("sh").args(["-ec", &script]).current_dir(&self.folder).output().unwrap();
        assert!(output.status.success(), "{script}: {}", errors(&output));
    }

    /// Runs `gemel volume …` in the folder, and returns its error message if it fails.
    pub fn volume(&self, arguments: &str) -> Result<(), String> {
        let arguments: Vec<&str> = ["volume"].into_iter().chain(arguments.split(' ')).collect();
        let output = self.service.gemel_command(&arguments).current_dir(&self.folder).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(errors(&output)) }
    }

    pub fn assert_imports(&self, arguments: &str, expected: &[u8]) {
        self.volume(&format!("import {arguments} new")).unwrap();
        assert!(self.service.contents("new") == expected, "{arguments}");
        self.volume("delete new").unwrap();
    }

    /// Asserts that the import fails, both into a new volume and into `old`.
    /// The volume `old` must hold 8 MiB of nines.
    pub fn assert_refuses(&self, file: &str, cause: &str) {
        for volume in ["new", "old --confirm old"] {
            let refusal = self.volume(&format!("import {file} {volume}")).expect_err(file);
            assert!(refusal.contains(cause), "{file}: {refusal}");
        }
        assert!(self.volume("show new").is_err(), "{file} has left a volume");
        assert!(self.service.contents("old") == vec![9; 8 << 20], "{file} has changed the volume");
        assert_eq!(self.service.succeed(&["--json", "snapshot", "list", "old"]), "");
    }
}
