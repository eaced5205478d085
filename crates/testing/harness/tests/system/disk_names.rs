//! One disk under two names, as on dual-path SAS, and names that change.

use gemel_harness::cluster::{Cluster, ClusterSettings};
use gemel_harness::service::{Service, create_disk, errors, wait_until};

fn is_whole(service: &Service) -> bool {
    let pool = service.json(&["pool", "show"]).remove(0);
    pool["state"] == "ok" && pool["disks"].as_array().unwrap().len() == 4
}

#[test]
fn a_node_starts_after_its_disks_have_changed_names() {
    let mut service = Service::serving();
    let [new, link] = ["new", "link"].map(|name| service.folder.path().join(name));
    create_disk(&new, 256 << 20);
    std::os::unix::fs::symlink(&new, &link).unwrap();
    service.succeed(&["disk", "replace", "1", link.to_str().unwrap()]);
    wait_until("it is replaced", || is_whole(&service));
    service.end("-TERM");
    // The new disk gets a configured name too.
    std::fs::rename(&service.disks[3], &service.disks[1]).unwrap();
    std::fs::rename(&new, &service.disks[3]).unwrap();
    std::os::unix::fs::symlink(&service.disks[3], &new).unwrap();
    let checked = service.gemeld(&["check-config"]);
    assert!(checked.status.success(), "{}", errors(&checked));
    service.start();
    assert!(is_whole(&service));
    service.end("-TERM");
    // It gets its own name back, and a disk with other data takes the configured one.
    std::fs::rename(&service.disks[3], &new).unwrap();
    std::fs::write(&service.disks[3], vec![0x55; 2 << 20]).unwrap();
    service.start();
    assert!(is_whole(&service));
    service.end("-TERM");
    // It has the configured name for one more start, and is late under its own at the next.
    std::fs::rename(&new, &service.disks[3]).unwrap();
    service.start();
    assert!(is_whole(&service));
    service.end("-TERM");
    let late = service.folder.path().join("late");
    std::fs::rename(&service.disks[3], &late).unwrap();
    service.start();
    service.fill("data", &vec![0x5a; 1 << 20]);
    assert!(!is_whole(&service));
    std::fs::rename(&late, &new).unwrap();
    wait_until("it has rejoined", || is_whole(&service));
}

#[test]
#[ignore = "needs root for a loop device; make test-full runs it"]
fn a_members_second_name_is_refused() {
    let cluster = Cluster::start(ClusterSettings::on_plain_files());
    let losetup =
        |arguments: &[&str]| std::process::Command::new("losetup").args(arguments).output().unwrap();
    let [member, other] = [1, 2].map(|number| cluster.disk_path("a", number).display().to_string());
    let attached = String::from_utf8(losetup(&["--find", "--show", &member]).stdout).unwrap();
    let second = attached.trim();
    // It is detached when this is closed.
    let _device = std::fs::File::open(second).unwrap();
    losetup(&["--detach", second]);
    let mut refusals = vec![
        cluster.gemel("a", &["disk", "spare", "add", second]),
        cluster.gemel("a", &["disk", "replace", &other, second, "--force"]),
    ];
    cluster.stop("a");
    cluster.reconfigure("a", &other, second);
    refusals.push(cluster.try_format("a", &["--confirm", "test/a"]));
    for output in refusals {
        assert!(String::from_utf8_lossy(&output.stderr).contains("are one disk"), "{output:?}");
    }
}

#[test]
#[ignore = "needs root for a loop device; make test-full runs it"]
fn a_write_protected_disk_is_no_spare() {
    let run = |program: &str, arguments: &[&str]| {
        String::from_utf8(std::process::Command::new(program).args(arguments).output().unwrap().stdout)
            .unwrap()
    };
    let service = Service::serving();
    let file = service.folder.path().join("spare");
    create_disk(&file, 256 << 20);
    let attached = run("losetup", &["--find", "--show", "--read-only", file.to_str().unwrap()]);
    let spare = attached.trim();
    let _device = std::fs::File::open(spare).unwrap();
    run("losetup", &["--detach", spare]);
    let (_, refused) = service.refuse(&["disk", "spare", "add", spare]);
    assert!(refused.contains("write-protected"), "{refused}");
}
