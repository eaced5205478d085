//! A platform loses both storage nodes under load, continues at the third site, and fails back, as its guide describes.
//!
//! Its driver creates, finds and maps every disk. The test's own initiator stands in for the host's kernel.

mod kubernetes;
mod proxmox;
mod site;
mod workload;

use crate::support::platform::Platform;
use crate::support::replication::{noise, third_site};
use crate::support::service::wait_until;
use site::{Disk, LABEL, Site};
use workload::{USED_BYTES, Workload, completed_steps};

/// A platform's driver at one site. Disks have the names that the platform knows.
trait Driver {
    /// The label that names a disk's machine.
    const GROUP_BY: &'static str;
    /// The two disks of the machine that runs the workload.
    const BUSY: [&'static str; 2];
    /// It is deleted and created again.
    const RESTORED: &'static str;
    /// It becomes a template.
    const ORIGINAL: &'static str;
    /// The template's clones: one is made at each site.
    const CLONES: [&'static str; 2];
    /// It must not be replicated.
    const SCRATCH: Option<&'static str>;

    fn connect(site: &Site<'_>) -> Self;
    fn create(&mut self, name: &str);
    fn delete(&mut self, name: &str);
    /// Returns the template's name.
    fn make_template(&mut self, name: &str) -> String;
    fn clone_template(&mut self, template: &str, name: &str);
    /// The disks that the platform has after a promotion.
    fn discover(&mut self, site: &Site<'_>) -> Vec<String>;
    /// Maps a disk to [`site::HOST`]. Returns its volume's name or WWID.
    fn map(&mut self, name: &str) -> String;
}

/// A site, and the platform that uses it.
struct Installation<'a, D> {
    site: Site<'a>,
    driver: D,
}

/// The names and contents of the disks that the workload does not use.
type Contents = Vec<(String, Vec<u8>)>;

fn fail_over_and_back<D: Driver>() {
    let (platform, node) = (Platform::start(&[]), third_site());
    let mut campus = Installation::<D>::new(Site::of_pair(&platform));
    let mut third = Installation::<D>::new(Site::of_node(&node));
    let token = third.site.run("remote token --name campus --address 127.0.0.1");
    campus.site.run(&format!("remote add dr {}", token[0]["token"].as_str().unwrap()));
    campus.site.run(&format!("policy add far --replicate-to dr --group-by {}", D::GROUP_BY));
    campus.site.run(&format!("policy attach far --label {LABEL}"));
    let mut contents = campus.provision();
    let (promised, acknowledged) = lose_pair_under_load(&platform, &mut campus);

    assert!(third.site.volumes().is_empty(), "the platform sees no replica");
    let recovered = third.promote(&contents, None);
    assert!(
        (promised..=acknowledged + 1).contains(&recovered),
        "{recovered} of {promised} to {acknowledged}"
    );
    D::SCRATCH.into_iter().for_each(|name| third.driver.create(name));
    let (template, data) = contents[0].clone();
    third.driver.clone_template(&template, D::CLONES[1]);
    contents.push((D::CLONES[1].to_owned(), data));

    // The steps continue from another number, so that the pair's lost writes cannot pass for these.
    let workload = third.start(acknowledged + 1000);
    restart_pair(&platform, &third.site);
    campus.site.by_label("accept --from dr");
    third.site.by_label("reverse --wait");
    let last = workload.finish();
    third.site.wait_until_idle();
    third.site.by_label("reverse --wait");
    assert_eq!(campus.promote(&contents, D::SCRATCH), last, "failing back loses nothing");

    third.site.by_label("accept --from campus");
    campus.site.by_label("reverse --wait");
    let last = campus.start(last).finish();
    campus.site.replicate_all();
    assert_eq!(completed_steps(D::BUSY.map(|name| node.contents(&campus.attach(name).volume))), last);
    wait_until("all disks are protected again", || {
        campus.site.run("replication list").iter().all(|replication| replication["state"] == "ok")
    });
}

/// Returns the last step that the third site must have, and the last that the pair has acknowledged.
fn lose_pair_under_load<D: Driver>(platform: &Platform, campus: &mut Installation<'_, D>) -> (u64, u64) {
    // Otherwise the restart of the first node would wait until it serves this volume.
    campus.site.run("volume rename demo unrelated");
    platform.wait_until_in_sync();
    let volumes = D::BUSY.map(|name| campus.attach(name).volume);
    for (volume, node) in volumes.iter().zip(NODES) {
        wait_until("each node serves one of the machine's disks", || {
            campus.site.run(&format!("volume show {volume}"))[0]["primary"] == node
                || platform.pair.gemel("a", &["volume", "move", volume, "--to", node]).status.success()
        });
    }
    let workload = campus.start(0);
    let promised = workload.wait_for_more();
    campus.site.run(&format!("replication run {} --wait", volumes[0]));
    workload.wait_for_more();
    campus.site.run(&format!("replication run {}", volumes[0]));
    NODES.into_iter().for_each(|node| platform.pair.kill(node));
    (promised, workload.stop())
}

fn restart_pair(platform: &Platform, third: &Site<'_>) {
    NODES.into_iter().for_each(|node| platform.pair.restart(node));
    platform.wait_until_in_sync();
    wait_until("both nodes are connected to the third site", || {
        NODES.into_iter().all(|node| platform.pair.ask(node, &["remote", "list"])["connected"] == true)
            && third.run("remote list")[0]["connected"] == true
    });
}

impl<'a, D: Driver> Installation<'a, D> {
    fn new(site: Site<'a>) -> Self {
        site.register_host();
        Self { driver: D::connect(&site), site }
    }

    /// Creates and replicates the disks. The first that it returns is the template.
    fn provision(&mut self) -> Contents {
        for name in D::BUSY.into_iter().chain([D::RESTORED, D::ORIGINAL]).chain(D::SCRATCH) {
            self.driver.create(name);
        }
        let [original, outdated, restored] = [1, 2, 3].map(|seed| noise(seed, USED_BYTES));
        self.write(D::ORIGINAL, &original);
        self.write(D::RESTORED, &outdated);
        self.site.replicate_all();

        self.site.wait_until_idle();
        self.driver.delete(D::RESTORED);
        self.driver.create(D::RESTORED);
        let template = self.driver.make_template(D::ORIGINAL);
        self.driver.clone_template(&template, D::CLONES[0]);
        let own = noise(4, USED_BYTES / 2);
        self.write(D::CLONES[0], &own);
        self.write(D::RESTORED, &restored);
        self.site.replicate_all();
        let cloned = [&own[..], &original[own.len()..]].concat();
        vec![(template, original), (D::CLONES[0].to_owned(), cloned), (D::RESTORED.to_owned(), restored)]
    }

    /// Promotes by label, and checks every disk that the platform then has. Returns the workload's last complete step.
    fn promote(&mut self, contents: &Contents, scratch: Option<&str>) -> u64 {
        self.site.by_label("promote");
        assert_eq!(self.site.release_luns(), 0, "no host keeps a disk from before the disaster");
        let mut expected = Vec::from_iter(contents.iter().map(|(name, _)| name.as_str()));
        expected.extend(D::BUSY);
        expected.extend(scratch);
        expected.sort_unstable();
        let mut found = self.driver.discover(&self.site);
        found.sort();
        assert_eq!(found, expected);
        for (name, data) in contents {
            assert!(self.read(name) == *data, "{name} has other data");
        }
        let steps = completed_steps(D::BUSY.map(|name| self.read(name)));
        self.site.wait_until_idle();
        steps
    }

    fn start(&mut self, after_step: u64) -> Workload {
        let luns = D::BUSY.map(|name| self.attach(name).lun);
        Workload::start(self.site.log_in(), luns, after_step)
    }

    fn attach(&mut self, name: &str) -> Disk {
        self.site.disk(&self.driver.map(name))
    }

    fn write(&mut self, name: &str, data: &[u8]) {
        let lun = self.attach(name).lun;
        workload::write(&mut self.site.log_in(), lun, 0, data).unwrap();
    }

    fn read(&mut self, name: &str) -> Vec<u8> {
        let lun = self.attach(name).lun;
        workload::read(&mut self.site.log_in(), lun, 0, USED_BYTES).unwrap()
    }
}

const NODES: [&str; 2] = ["a", "b"];
