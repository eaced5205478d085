//! One disk under two names, as on dual-path SAS.

use crate::support::cluster::{Cluster, ClusterSettings};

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
