//! Checks a file system before it is mounted, and unmounts one that has failed, so that it is checked again.
//!
//! Only repairs that lose no data are made: xfs replays its log when it is mounted, and ext4 gets `e2fsck -p`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use tonic::Status;

use super::health::Fault;
use super::mounts;
use crate::access::FileSystem;
use gemel_initiator::Mount;

/// Mounts a file system that works, or none.
pub(super) async fn mount_checked(
    device: &Path,
    path: &str,
    file_system: FileSystem,
    flags: &[String],
    is_read_only: bool,
) -> Result<(), Status> {
    let has_ro_flag = flags.iter().flat_map(|flag| flag.split(',')).any(|flag| flag == "ro");
    if file_system == FileSystem::Ext4 && !is_read_only && !has_ro_flag {
        check_ext4(device).await?;
    }
    mounts::mount(device, path, file_system, flags, is_read_only).await?;
    // While any container still has the stopped file system, the kernel returns that one.
    if let Some(mount) = mounts::at(path)?
        && Fault::of(&mount).await? == Some(Fault::Stopped)
    {
        mounts::unmount(path).await?;
        return Err(Status::failed_precondition(Fault::Stopped.text()));
    }
    Ok(())
}

/// Unmounts a staged file system that needs recovery, and returns whether it did. One that has stopped under a pod is an error.
pub(super) async fn unmount_if_faulty(staged: &Mount, is_published: bool) -> Result<bool, Status> {
    match Fault::of(staged).await? {
        Some(Fault::Stopped) if is_published => Err(Status::failed_precondition(Fault::Stopped.text())),
        Some(fault @ (Fault::Stopped | Fault::Errors)) if !is_published => {
            let path = staged.point.to_string_lossy();
            tracing::warn!(%path, ?fault, "unmounting a file system to recover it");
            mounts::unmount(&path).await.map(|()| true)
        }
        _ => Ok(false),
    }
}

async fn check_ext4(device: &Path) -> Result<(), Status> {
    let (name, had_errors) = (device.to_string_lossy(), has_errors(device).await?);
    // Replaying the journal can overwrite the superblock's record of errors, and e2fsck would then skip the check.
    let options = if had_errors { "-pf" } else { "-p" };
    let error = match gemel_initiator::run(&["e2fsck", options, &name], &CORRECTED, CHECK_TIMEOUT).await {
        Ok(report) => {
            tracing::info!(report = report.trim(), "checked the file system");
            return Ok(());
        }
        Err(error) => error,
    };
    if had_errors || has_errors(device).await? {
        return Err(Status::failed_precondition(format!(
            "the file system has errors that were not repaired: stop all pods that use it. If that does not help, take a \
             snapshot and run `e2fsck -f {name}` on this node. {error}"
        )));
    }
    // The kernel may know features that this e2fsck does not.
    tracing::warn!(%error, "cannot check the file system");
    Ok(())
}

/// Whether the superblock of an ext4 records errors.
async fn has_errors(device: &Path) -> Result<bool, Status> {
    let path = device.to_owned();
    let read = move || -> io::Result<bool> {
        let mut superblock = [0; 1024];
        File::open(path)?.read_exact_at(&mut superblock, SUPERBLOCK_OFFSET)?;
        Ok(superblock[STATE] & STATE_ERRORS != 0 || superblock[ERROR_COUNT..ERROR_COUNT + 4] != [0; 4])
    };
    let done = tokio::task::spawn_blocking(read).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    done.map_err(|error| mounts::failed(device, &error))
}

const SUPERBLOCK_OFFSET: u64 = 1024;
/// The offsets of `s_state` and `s_error_count` in the superblock.
const STATE: usize = 0x3a;
const ERROR_COUNT: usize = 0x194;
const STATE_ERRORS: u8 = 2;
/// The exit codes of e2fsck after it has corrected all errors.
const CORRECTED: [i32; 3] = [1, 2, 3];
/// An interrupted check would start again from the beginning.
const CHECK_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs itself again in a mount namespace, because the namespaces of other tests would copy its mounts and keep them alive.
    #[tokio::test]
    async fn real_file_systems_are_recovered_after_an_outage() {
        if let Ok(device) = std::env::var(DEVICE) {
            for file_system in [FileSystem::Xfs, FileSystem::Ext4] {
                survive_outage(device.as_ref(), file_system).await;
            }
            return repair_ext4(device.as_ref()).await;
        }
        let folder = tempfile::tempdir().unwrap();
        let image = folder.path().join("image");
        File::create(&image).unwrap().set_len(320 << 20).unwrap();
        let attached = Command::new("losetup").args(["--find", "--show"]).arg(image).output();
        let Some(attached) = attached.ok().filter(|output| output.status.success()) else {
            return gemel_test_support::skip("no loop devices here");
        };
        let device = String::from_utf8(attached.stdout).unwrap().trim().to_owned();
        let mut inner = Command::new("unshare");
        inner.arg("-m").arg(std::env::current_exe().unwrap()).arg("real_file_systems_are_recovered");
        let ended = inner.env(DEVICE, &device).current_dir(&folder).output().unwrap();
        shell(&format!("losetup -d {device}")).await;
        assert!(String::from_utf8_lossy(&ended.stdout).contains("1 passed"), "{ended:?}");
    }

    async fn survive_outage(device: &Path, file_system: FileSystem) {
        shell(&format!("wipefs -a ${DEVICE}; mkfs.{} -q ${DEVICE}", file_system.name())).await;
        let stage = || mount_checked(device, STAGED, file_system, &[], false);
        stage().await.unwrap();
        shell("echo kept >staged/file; sync -f staged; mkdir -p pod; mount -o bind,ro staged pod").await;
        assert_eq!(Fault::of(&at("./pod")).await.unwrap(), None);
        assert!(!unmount_if_faulty(&at(STAGED), false).await.unwrap());
        shell(&format!(
            "cp image saved; truncate -s 0 image; losetup -c ${DEVICE}; touch staged/lost || true; sync -f staged || true
             cp saved image; losetup -c ${DEVICE}"
        ))
        .await;
        assert_eq!(Fault::of(&at("./pod")).await.unwrap(), Some(Fault::Stopped), "{file_system:?}");
        assert!(unmount_if_faulty(&at(STAGED), true).await.is_err());
        // As if the pod's mount were in a container that the driver does not see.
        assert!(unmount_if_faulty(&at(STAGED), false).await.unwrap());
        assert!(stage().await.is_err() && mounts::at(STAGED).unwrap().is_none());
        mounts::unmount("./pod").await.unwrap();
        stage().await.unwrap();
        assert_eq!(Fault::of(&at(STAGED)).await.unwrap(), None);
        shell("grep kept staged/file; touch staged/new; umount staged").await;
    }

    async fn repair_ext4(device: &Path) {
        let stage = || mount_checked(device, STAGED, FileSystem::Ext4, &[], false);
        let damage = async |how: &str| shell(&format!("printf '{how}' | debugfs -w -f - ${DEVICE}")).await;
        damage("ssv state 3\nssv error_count 1\n").await;
        mounts::mount(device, STAGED, FileSystem::Ext4, &[], false).await.unwrap();
        assert_eq!(Fault::of(&at(STAGED)).await.unwrap(), Some(Fault::Errors));
        assert!(!unmount_if_faulty(&at(STAGED), true).await.unwrap());
        assert!(unmount_if_faulty(&at(STAGED), false).await.unwrap());
        stage().await.unwrap();
        assert!(!has_errors(device).await.unwrap());
        mounts::unmount(STAGED).await.unwrap();

        // A file without a name needs a person's decision. The others can still be read.
        damage("unlink file\nssv state 3\n").await;
        assert!(stage().await.unwrap_err().message().contains("e2fsck -f"));
        mount_checked(device, STAGED, FileSystem::Ext4, &["ro".to_owned()], false).await.unwrap();
        shell("cat staged/new; umount staged").await;
    }

    fn at(path: &str) -> Mount {
        mounts::at(path).unwrap().unwrap()
    }

    async fn shell(script: &str) {
        mounts::run(&["sh", "-ec", script]).await.unwrap();
    }

    const DEVICE: &str = "GEMEL_TEST_LOOP_DEVICE";
    const STAGED: &str = "./staged";
}
