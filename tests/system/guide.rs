//! Runs the commands of `docs/manual/guide.md`, and compares what they print with what it shows.
//!
//! The test substitutes addresses, disks, folders and tokens, and starts services without systemd. Numbers may differ, `…` stands
//! for anything, and a command without shown output must only succeed. `--no-capture` prints the whole transcript.

use std::net::TcpStream;
use std::process::Output;
use std::time::{Duration, Instant};

use bytes::Bytes;
use gemel_iscsi::initiator::LoginSettings;

use crate::support::initiator::Session;
use crate::support::mail_server::{self, MailServer};
use crate::support::ports;
use crate::support::service::{LIMIT, create_disk, errors, wait_until};
use crate::support::site::{Site, gemel, succeed};
use crate::support::tgtd::Tgtd;

#[test]
fn the_guide_works_and_shows_the_real_output() {
    let guide =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/manual/guide.md")).unwrap();
    assert!(guide.split_whitespace().count() <= 10_000);
    let (mut reader, mut count) = (Reader::new(), 0);
    for section in guide.split("\n#").skip(1) {
        reader.begin(section.lines().next().unwrap().trim_start_matches(['#', ' ']));
        for step in steps(section) {
            reader.follow(&step);
            count += 1;
        }
    }
    assert!(count > 40, "only {count} commands were found");
    assert!(reader.mail.mails().contains("To: staff@example.org"));
    let file = reader.site.folder.path().join("records.raw").display().to_string();
    succeed(reader.site.gemel("dr", &["volume", "export", "records", &file]));
    assert!(std::fs::read(file).unwrap() == old_disk(), "the third site lacks the disk that was moved in");
}

#[test]
fn only_numbers_spacing_and_omissions_may_differ() {
    assert!(is_shown("a  12 GiB\n…\nid …\n", "a 9.5 GiB\nb\nc\nid 0c\n"));
    assert!(!is_shown("a 12 GiB\n", "a 12 MiB\n"));
    assert!(!is_shown("a\n", "a\nb\n") && !is_shown("…\na\n", "a\nb\n") && !is_shown("b\n…", "a\nb\n"));
}

/// Somebody who follows the guide, and the machines around the array.
struct Reader {
    mail: MailServer,
    _old_array: Tgtd,
    site: Site,
    /// What the guide says, and what that is here.
    names: Vec<(String, String)>,
}

/// A command of the guide.
struct Step {
    machine: String,
    command: String,
    shown: String,
}

impl Reader {
    fn new() -> Self {
        let mut site = Site::new();
        let folder = site.folder.path().to_owned();
        let (mail, port, old) = (MailServer::start(&folder), ports::free_port(), folder.join("old.raw"));
        site.environment.push(("SSL_CERT_FILE".into(), mail.certificate()));
        std::fs::write(&old, old_disk()).unwrap();
        let old_array = Tgtd::start(&folder, port, "iqn.2003-10.com.example:old", &old, &[]).unwrap();
        std::fs::create_dir(folder.join("by-id")).unwrap();
        let mut names = vec![
            ("mail.example.org".to_owned(), format!("localhost:{}", mail.port)),
            ("192.0.2.50".to_owned(), format!("127.0.0.1:{port}")),
            ("/dev/disk/by-id".to_owned(), folder.join("by-id").display().to_string()),
            ("/root".to_owned(), folder.join("root").display().to_string()),
            ("203.0.113.1".to_owned(), site.address("dr")),
        ];
        std::fs::create_dir(folder.join("root")).unwrap();
        for (machine, number) in [("a", 1), ("b", 2), ("w", 3)] {
            names.push((format!("192.0.2.{number}"), site.address(machine)));
            names.push((format!("198.51.100.{number}"), site.second_address(machine)));
        }
        Self { mail, _old_array: old_array, site, names }
    }

    /// What has happened when the section with this heading begins.
    fn begin(&mut self, heading: &str) {
        match heading {
            "3. Set up alerts" => self.use_volume(),
            "A room is lost" => self.site.kill("b"),
            "The whole site is lost" => ["a", "w"].iter().for_each(|machine| self.site.kill(machine)),
            _ => {}
        }
    }

    fn follow(&mut self, step: &Step) {
        // A reader repeats these until the array has caught up.
        let only_looks =
            step.command.split(' ').take(3).any(|word| ["status", "show", "list", "check"].contains(&word));
        let began = Instant::now();
        loop {
            let Some(output) = self.run(step) else { return };
            let printed =
                self.in_the_guides_names(errors(&output) + &String::from_utf8_lossy(&output.stdout));
            let is_right = match step.shown.is_empty() {
                true => output.status.success(),
                false => (only_looks || output.status.success()) && is_shown(&step.shown, &printed),
            };
            if is_right || !only_looks || began.elapsed() > LIMIT {
                println!("{}$ {}\n{printed}", step.machine, step.command);
                assert!(is_right, "{}; the guide shows:\n{}", output.status, step.shown);
                return;
            }
            std::thread::sleep(Duration::from_millis(250));
        }
    }

    /// The output, unless it is a command of the system.
    fn run(&mut self, step: &Step) -> Option<Output> {
        let (machine, words) = (step.machine.as_str(), self.translate(&step.command));
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            ["gemel", "cluster", "init" | "join", ..] => return Some(self.set_up(machine, &words[1..])),
            ["gemel", "--cluster", ..] => return Some(gemel(&words[1..])),
            ["gemel", ..] => return Some(self.administer(machine, &words[1..])),
            ["gemeld", "format"] => self.site.format(machine),
            ["systemctl", "enable", "--now", _] => self.start(machine),
            ["systemctl", "restart", _] => {
                self.site.stop(machine);
                self.start(machine);
            }
            _ => panic!("this test cannot run {:?}", step.command),
        }
        None
    }

    fn set_up(&mut self, machine: &str, arguments: &[&str]) -> Output {
        let (dir, address) = (self.site.dir(machine).display().to_string(), self.site.address(machine));
        let portal = format!("{address}:3260");
        let local = ["--dir", &dir, "--portal", &portal];
        let output = gemel(&[arguments, &local[..if machine == "w" { 2 } else { 4 }]].concat());
        self.names.push(("/etc/gemel".to_owned(), dir));
        self.note_tokens(&output, "gemel-join-1-", &["TOKEN-FOR-B", "TOKEN-FOR-W"]);
        if machine == "dr" {
            let file = self.site.file(machine, "gemeld.toml");
            let settings = std::fs::read_to_string(&file).unwrap();
            std::fs::write(file, format!("{settings}\n[replication]\nlisten = [\"{address}:3265\"]\n"))
                .unwrap();
        }
        output
    }

    fn administer(&mut self, machine: &str, arguments: &[&str]) -> Output {
        let password = self.site.folder.path().join("password").display().to_string();
        std::fs::write(&password, mail_server::PASSWORD).unwrap();
        if let ["remote", "add", name, "--token-file", _] = arguments {
            std::fs::write(&password, &self.translate("gemel-remote-1-TOKEN")[0]).unwrap();
            return self.site.gemel(machine, &["remote", "add", name, "--token-file", &password]);
        }
        let more: &[&str] = match arguments {
            ["alert", "add", ..] => &["--user", "gemel", "--password-file", &password],
            _ => &[],
        };
        let output = self.site.gemel(machine, &[arguments, more].concat());
        self.note_tokens(&output, "gemel-remote-1-", &["TOKEN"]);
        output
    }

    fn start(&mut self, machine: &str) {
        self.site.start(machine);
        if machine != "w" {
            self.site.wait_for(machine);
        }
    }

    fn note_tokens(&mut self, output: &Output, start: &str, names: &[&str]) {
        let printed = String::from_utf8_lossy(&output.stdout);
        let tokens = printed.split_whitespace().filter(|word| word.starts_with(start));
        self.names.extend(
            names.iter().zip(tokens).map(|(name, token)| (format!("{start}{name}"), token.to_owned())),
        );
    }

    /// The words of a command here. Its disks are created.
    fn translate(&self, command: &str) -> Vec<String> {
        let translate = |word: &str| {
            let here = self.names.iter().fold(word.to_owned(), |word, (name, here)| word.replace(name, here));
            if word.starts_with("/dev/disk/") && !std::fs::exists(&here).unwrap() {
                create_disk(here.as_ref(), DISK_BYTES);
            }
            if word == "admin.pem" { self.site.file("a", word).display().to_string() } else { here }
        };
        command.split_whitespace().map(translate).collect()
    }

    fn in_the_guides_names(&self, printed: String) -> String {
        let mut names = Vec::from_iter(&self.names);
        // One address can be the start of another.
        names.sort_by_key(|(_, here)| std::cmp::Reverse(here.len()));
        names.into_iter().fold(printed, |text, (name, here)| text.replace(here, name))
    }

    /// The guide's host writes to its volume, and no other can. A browser reaches both consoles.
    fn use_volume(&self) {
        for node in ["a", "b"] {
            let (address, target) = (self.site.address(node), "iqn.2026-11.io.gemel:main:vmstore");
            wait_until("a browser reaches the console", || {
                TcpStream::connect((address.as_str(), 3262)).is_ok()
            });
            let portal = format!("{address}:3260").parse().unwrap();
            let open = |host| Session::open(portal, LoginSettings::normal(host, target));
            let mut session = open("iqn.1993-08.org.debian:01:kvm1").unwrap();
            let data = Bytes::from(node.repeat(4096));
            wait_until("it is written", || session.write(0, 8, data.clone()).unwrap().is_good());
            assert_eq!(session.read(0, 8, 8).unwrap().data, data);
            assert!(open("iqn.1993-08.org.debian:01:kvm2").is_err(), "an initiator without access logs in");
        }
    }
}

/// The commands of the `console` blocks, which follow their machine's name.
fn steps(section: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in section.split("```console\n").skip(1) {
        for line in block.split("```").next().unwrap().replace("\\\n", "").lines() {
            match line.split_once("$ ").filter(|(machine, _)| !machine.contains(' ')) {
                Some((machine, command)) => {
                    steps.push(Step {
                        machine: machine.into(),
                        command: command.into(),
                        shown: String::new(),
                    });
                }
                None => steps.last_mut().unwrap().shown += &format!("{line}\n"),
            }
        }
    }
    steps
}

fn is_shown(shown: &str, printed: &str) -> bool {
    let plain = |text: &str| {
        let mut kept: Vec<char> = text.chars().filter(|c| !c.is_whitespace() && *c != '.').collect();
        kept.iter_mut().filter(|c| c.is_ascii_digit()).for_each(|digit| *digit = '0');
        kept.dedup_by(|one, next| (*one, *next) == ('0', '0'));
        String::from_iter(kept)
    };
    let (shown, printed) = (plain(shown), plain(printed));
    let Some((first, others)) = shown.split_once('…') else { return shown == printed };
    let (middle, last) = others.rsplit_once('…').unwrap_or(("", others));
    let rest = printed.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    rest.and_then(|rest| middle.split('…').try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

fn old_disk() -> Vec<u8> {
    (0..4_u32 << 20).flat_map(u32::to_le_bytes).collect()
}

/// They are sparse files.
const DISK_BYTES: u64 = 960_000_000_000;
