//! A disk file on FUSE whose server hangs. QEMU's storage daemon is that server.

use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::time::Duration;

use futures::future::{Either, select};

use gemel_base::buffer::AlignedBuf;
use gemel_disk::file::{Allocation, create};
use gemel_disk::{EnginePreference, OpenOptions, open};

#[test]
#[ignore = "mounts a FUSE file system; `make test-full` runs it"]
fn a_hung_file_on_fuse_does_not_hold_up_other_disks() {
    let Some(engine) = crate::engine(EnginePreference::Uring) else { return };
    let folder = tempfile::tempdir().unwrap();
    let [backing, mounted, plain] = ["backing", "mounted", "plain"].map(|name| folder.path().join(name));
    [&backing, &plain].into_iter().for_each(|path| create(path, 4 << 20, Allocation::Sparse).unwrap());
    let server = Server::start(&backing, &mounted);
    let [hung, other] = [&mounted, &plain].map(|path| open(&engine, path, &OpenOptions::default()).unwrap());
    let data = || vec![AlignedBuf::copy_of(&[1; 4096]).freeze()];

    signal(server.0.id(), libc::SIGSTOP);
    // If the submission blocks, only this ends the test, and the hung write then completes first.
    let (done, is_done) = mpsc::channel::<()>();
    let id = server.0.id();
    let rescuer = std::thread::spawn(move || {
        let is_late = is_done.recv_timeout(Duration::from_secs(30)) == Err(mpsc::RecvTimeoutError::Timeout);
        signal(id, libc::SIGCONT);
        is_late
    });
    let first = engine.block_on(select(hung.write(0, data()), other.write(0, data())));
    drop(done);
    assert!(!rescuer.join().unwrap(), "the other disk waited for the hung one");
    let Either::Right((written, pending)) = first else { panic!("a stopped server answered") };
    written.and(engine.block_on(pending)).unwrap();
}

struct Server(Child);

impl Server {
    fn start(backing: &Path, mounted: &Path) -> Self {
        std::fs::write(mounted, "").unwrap();
        let mut command = Command::new("qemu-storage-daemon");
        command.arg("--blockdev").arg(format!("file,node-name=disk,filename={}", backing.display()));
        command
            .arg("--export")
            .arg(format!("fuse,id=disk,node-name=disk,writable=on,mountpoint={}", mounted.display()));
        let mut server = Self(command.spawn().expect("qemu-storage-daemon is installed"));
        while std::fs::metadata(mounted).unwrap().len() == 0 {
            assert!(server.0.try_wait().unwrap().is_none(), "FUSE cannot be mounted here");
            std::thread::sleep(Duration::from_millis(10));
        }
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It unmounts the file when it is asked to end.
        if matches!(self.0.try_wait(), Ok(None)) {
            [libc::SIGCONT, libc::SIGTERM].into_iter().for_each(|number| signal(self.0.id(), number));
            let _ = self.0.wait();
        }
    }
}

/// A `kill` command would hang: it closes its copies of the open files, and that waits for the stopped server.
fn signal(process: u32, number: i32) {
    // SAFETY: the call takes no pointers.
    assert_eq!(unsafe { libc::kill(process.cast_signed(), number) }, 0);
}
