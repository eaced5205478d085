//! The files in `deploy/`, and a real Prometheus that uses them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use gemel_counterparts::http::Http;
use gemel_test_support::sources::root;
use serde_json::Value;

use crate::ports;
use crate::service::{LIMIT, wait_until};

pub fn deploy(file: &str) -> PathBuf {
    root().join("deploy").join(file)
}

pub fn read(file: &str) -> String {
    std::fs::read_to_string(deploy(file)).unwrap()
}

/// Prometheus or its checker, `promtool`, as `scripts/prerequisites.sh` unpacks them.
pub fn program(name: &str) -> PathBuf {
    let folder = root().join("target/tools/prometheus/usr/bin");
    let unpacked = folder.join(name);
    if unpacked.exists() { unpacked } else { name.into() }
}

/// A real Prometheus on 127.0.0.1, stopped when the test ends.
pub struct Prometheus {
    process: Child,
    port: u16,
    folder: tempfile::TempDir,
}

impl Prometheus {
    /// Loads our rules, and scrapes these consoles as in `scrape.yml`, but every second.
    pub fn start(consoles: [SocketAddr; 2]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let [a, b] = consoles.map(|console| console.to_string());
        let mut configuration = read("prometheus/scrape.yml");
        let own = [
            ("interval: 10s", "interval: 1s"),
            ("192.0.2.1:3262", a.as_str()),
            ("192.0.2.2:3262", b.as_str()),
        ];
        for (line, instead) in own {
            assert!(configuration.contains(line), "{line} in {configuration}");
            configuration = configuration.replace(line, instead);
        }
        configuration +=
            &format!("rule_files: [{:?}]\n", deploy("prometheus/rules.yml").display().to_string());
        let file = folder.path().join("prometheus.yml");
        std::fs::write(&file, configuration).unwrap();
        let port = ports::free_port();
        let process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(program("prometheus"))
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", folder.path().join("data").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(folder.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let mut prometheus = Self { process, port, folder };
        wait_until("Prometheus is ready", || {
            assert!(prometheus.process.try_wait().unwrap().is_none(), "Prometheus has ended");
            prometheus.http().get("/-/ready").is_ok_and(|answer| answer.status == 200)
        });
        prometheus
    }

    fn http(&self) -> Http {
        Http::plain(([127, 0, 0, 1], self.port), LIMIT)
    }

    /// Calls its API, and asserts success.
    pub fn ask(&self, path: &str) -> Value {
        let answer = self.http().get(&format!("/api/v1/{path}")).unwrap();
        let mut answer: Value =
            serde_json::from_str(&answer.body).unwrap_or_else(|_| panic!("{path}: {answer:?}"));
        assert_eq!(answer["status"], "success", "{path}: {answer}");
        answer["data"].take()
    }

    /// Whether an expression gives a number now.
    pub fn has_data(&self, expression: &str) -> bool {
        let query = form_urlencoded::Serializer::new(String::new()).append_pair("query", expression).finish();
        let data = self.ask(&format!("query?{query}"));
        data["result"].as_array().unwrap().iter().any(|series| series["value"][1] != "NaN")
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.path().join("log"));
            eprintln!("Prometheus' log:\n{}", log.unwrap_or_default());
        }
    }
}
