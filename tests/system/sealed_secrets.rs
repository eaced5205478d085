//! Secrets in a pair: hosts log in with them at either node, and alerts are sent with them. No member stores them
//! unencrypted, in particular not the witness. A node that cannot decrypt them rejects the logins that need them.

use std::path::Path;
use std::process::{Command, Output};

use gemel_peer::authority::Authority;

use crate::support::cluster::{Cluster, ClusterSettings, MEMBERS, NODES};

const HOST: &str = "iqn.2026-11.io.gemel:host-1";
const USER: &str = "host-1";
const SECRET: &str = "open-sesame-0123";
const ARRAY_SECRET: &str = "sesame-closes-99";
const TOKEN: &str = "a-token-of-the-pager";
const PAGER: &str = "http://127.0.0.1:9";
/// The part of the URL that identifies the user to the pager service.
const PATH: &str = "path-of-the-pager";
const SECRETS: [&str; 4] = [SECRET, ARRAY_SECRET, TOKEN, PATH];

struct Site {
    cluster: Cluster,
    target: String,
    folder: tempfile::TempDir,
}

impl Site {
    /// With a volume that everybody may use, and no secrets.
    fn start() -> Self {
        let cluster = Cluster::start(ClusterSettings::default());
        let target = cluster.create_volume("data", "16M", &["--primary", "a"]);
        cluster.wait_in_sync("a", "data");
        Self { cluster, target, folder: tempfile::tempdir().unwrap() }
    }

    fn secret_file(&self, name: &str, secret: &str) -> String {
        let path = self.folder.path().join(name);
        std::fs::write(&path, secret).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn set_secrets(&self, node: &str) {
        let [incoming, mutual, token] = [("host", SECRET), ("array", ARRAY_SECRET), ("token", TOKEN)]
            .map(|(n, s)| self.secret_file(n, s));
        let set = ["access", "chap", "set", HOST, "--user", USER, "--secret-file", &incoming];
        let mutual = ["--mutual-user", "array", "--mutual-secret-file", &mutual];
        self.cluster.administer(node, &[&set[..], &mutual].concat());
        let url = format!("{PAGER}/{PATH}");
        self.cluster.administer(node, &["alert", "add", "webhook", "--url", &url, "--token-file", &token]);
    }

    /// Nothing listens at that URL, but the error shows that the node could decrypt the URL and the token.
    fn assert_pages(&self, node: &str) {
        let tested = self.cluster.gemel(node, &["alert", "test"]);
        let text = String::from_utf8_lossy(&tested.stdout).into_owned();
        assert!(text.contains(PAGER), "{text}");
        let listed = self.cluster.gemel(node, &["alert", "list"]);
        let text = String::from_utf8_lossy(&listed.stdout).into_owned();
        assert!(text.contains(PAGER) && !text.contains(PATH), "{text}");
    }

    /// Logs in with mutual CHAP.
    fn log_in(&self, node: &str, secret: &str) -> Output {
        let portal = self.cluster.portal(node);
        let array = format!("target_user=array&target_password={ARRAY_SECRET}");
        let url = format!("iscsi://{USER}%{secret}@{portal}/{}/0?{array}", self.target);
        Command::new("timeout").args(["20", "iscsi-inq", "-i", HOST, &url]).output().unwrap()
    }

    fn assert_logs_in(&self, node: &str) {
        self.cluster.wait_until("the host can log in", || self.log_in(node, SECRET).status.success());
        assert!(!self.log_in(node, "open-sesame-0124").status.success(), "a wrong secret at {node}");
        let nobody = format!("iscsi://{}/{}/0", self.cluster.portal(node), self.target);
        let nobody = Command::new("timeout").args(["20", "iscsi-inq", "-i", HOST, &nobody]).output();
        assert!(!nobody.unwrap().status.success(), "no secret at {node}");
    }

    /// Whether any file in a member's state directory contains this text.
    fn is_kept(&self, member: &str, text: &str) -> bool {
        holds(&self.cluster.state_directory(member), text)
    }

    fn restart(&self, member: &str) {
        self.cluster.stop(member);
        self.cluster.spawn(member);
        self.cluster.wait_until("all are there", || {
            NODES.iter().all(|node| {
                self.cluster.volume(node, "data", "state") == "in-sync"
                    && self.cluster.try_ask(node, &["status"]).is_some_and(|status| status["health"] == "ok")
            })
        });
    }
}

fn holds(place: &Path, text: &str) -> bool {
    let mut grep = Command::new("grep");
    grep.env("LC_ALL", "C").args(["-RqaF", "-D", "skip", "--", text]).arg(place);
    // The search fails, with status 2, if a file is renamed meanwhile.
    let code = (0..5).find_map(|_| grep.status().unwrap().code().filter(|code| *code < 2));
    code.expect("the directory can be searched") == 0
}

#[test]
fn hosts_log_in_at_either_node_by_secrets_that_the_witness_cannot_read() {
    let site = Site::start();
    site.set_secrets("b");
    NODES.iter().for_each(|node| site.assert_logs_in(node));
    NODES.iter().for_each(|node| site.assert_pages(node));
    for member in MEMBERS {
        site.cluster.wait_until("it has the update", || site.is_kept(member, HOST));
        for secret in SECRETS {
            assert!(!site.is_kept(member, secret), "{member} keeps {secret}");
        }
    }
    // Although the secrets are encrypted, using one in both directions is detected.
    let (other, host) = (site.secret_file("other", "another-secret-1"), site.secret_file("again", SECRET));
    let reused =
        ["access", "chap", "set", "iqn.2026-11.io.gemel:host-2", "--user", "x", "--secret-file", &other];
    let mutual = ["--mutual-user", "y", "--mutual-secret-file", &host];
    let refused = site.cluster.gemel("a", &[&reused[..], &mutual].concat());
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && text.contains("choose two different secrets"), "{text}");

    // A node with another cluster's key rejects all hosts that have a secret, and says what to do.
    let tls = site.cluster.state_directory("b").parent().unwrap().join("tls");
    let key = std::fs::read(tls.join("ca.key")).unwrap();
    let foreign = Authority::create(gemel_cluster::state::ClusterUuid([9; 16])).unwrap();
    std::fs::write(tls.join("ca.key"), foreign.key_pem()).unwrap();
    site.cluster.stop("b");
    site.cluster.spawn("b");
    site.cluster.wait_until("the key is the only problem", || {
        let alerts = site.cluster.try_ask("b", &["status"]).map(|status| status["attention"].clone());
        alerts.is_some_and(|alerts| {
            alerts[0]["kind"] == "chap-unreadable"
                && alerts[1]["about"] == "pair.tls_dir"
                && alerts[2].is_null()
        })
    });
    site.cluster.wait_until("the event is logged", || {
        site.cluster.has_event("b", "chap-unreadable", "copy it from the other node")
    });
    assert!(site.cluster.has_event("b", "authority-key-missing", "ca.key"));
    assert!(!site.log_in("b", SECRET).status.success());
    let nobody = format!("iscsi://{}/{}/0", site.cluster.portal("b"), site.target);
    let nobody = Command::new("timeout").args(["20", "iscsi-inq", "-i", HOST, &nobody]).output().unwrap();
    assert!(!nobody.status.success(), "it logged in without a secret");
    let file = site.secret_file("new", "another-secret-1");
    let set = ["access", "chap", "set", HOST, "--user", USER, "--secret-file", &file];
    let refused = site.cluster.gemel("b", &set);
    assert!(!refused.status.success(), "it has encrypted a secret with the wrong key");
    site.assert_logs_in("a");
    std::fs::write(tls.join("ca.key"), key).unwrap();
    site.restart("b");
    site.assert_logs_in("b");
}
