//! What the documents say is there: sections that links lead to, a place in the runbook for every event that is a warning or an error,
//! what is safe and what to do in each of its sections, in words that alerts can take over, and the script for hosts that are to stop.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use gemel_control::control::attention::{Kind, safe};
use gemel_test_support::sources::{self, files, root};

/// The sources of all crates, without their tests.
fn sources() -> impl Iterator<Item = String> {
    sources::all().into_iter().map(|source| source.code().to_owned())
}

/// Kinds of events that a source reports in one of these ways.
fn reported(text: &str, ways: &[&str]) -> BTreeSet<String> {
    let kind = ways.iter().flat_map(|way| text.split(way).skip(1)).filter_map(|rest| {
        let rest = rest.trim_start();
        let quoted = rest.strip_prefix("kind: ").unwrap_or(rest).strip_prefix('"')?;
        // What follows the severity of an alert is its subject.
        quoted.split('"').next().filter(|kind| !kind.is_empty())
    });
    kind.map(str::to_owned).collect()
}

/// The ways in which errors are reported.
const ERROR: [&str; 2] = ["events.log_error(", "Severity::Critical,"];
const WARNING: [&str; 2] = ["events.log_warning(", "Severity::Warning,"];

/// The name by which links know a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Headings of a document, as links know them; what is in blocks of code is none.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut is_code = false;
    let headings = text.lines().filter(|line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code && line.starts_with('#')
    });
    headings.map(|line| anchor(line.trim_start_matches('#'))).collect()
}

#[test]
fn every_link_leads_somewhere() {
    let mut checked = 0;
    for document in files(&root().join("docs"), "md") {
        let text = std::fs::read_to_string(&document).unwrap();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            let (file, section) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { document.clone() } else { document.parent().unwrap().join(file) };
            assert!(target.exists(), "{}: {link}", document.display());
            let is_there =
                |section: &str| anchors(&std::fs::read_to_string(&target).unwrap()).contains(section);
            assert!(section.is_empty() || is_there(section), "{}: {link}", document.display());
            checked += 1;
        }
    }
    assert!(checked > 50, "{checked}");
}

#[test]
fn every_source_path_in_the_documents_exists() {
    let mut documents = files(&root().join("docs"), "md");
    documents.extend(["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"].map(|name| root().join(name)));
    let (mut missing, mut checked) = (Vec::new(), 0);
    for document in documents {
        let text = std::fs::read_to_string(&document).unwrap();
        let is_path = |word: &&str| {
            ["crates/", "src/", "tests/", "scripts/"].iter().any(|start| word.starts_with(start))
                && !word.contains([' ', '\n'])
                && !word.ends_with("NAME")
        };
        for path in text.split('`').filter(is_path) {
            checked += 1;
            if !root().join(path).exists() && !root().join(format!("{path}.rs")).exists() {
                missing.push(format!("{}: {path}", document.display()));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
    assert!(checked > 50, "{checked}");
}

#[test]
fn every_warning_and_error_is_a_condition_or_an_act_and_is_in_the_runbook() {
    let runbook = std::fs::read_to_string(root().join("docs/manual/runbook.md")).unwrap();
    let mut kinds = BTreeSet::new();
    for text in sources() {
        kinds.extend(reported(&text, &[ERROR, WARNING].concat()));
        // Decisions about volumes: their kind, whether they are abnormal, and what they say.
        let decided = text.split("=> (\"").skip(1).filter_map(|rest| rest.split_once("\", true, "));
        kinds.extend(decided.map(|(kind, _)| kind.to_owned()).filter(|kind| !kind.contains('"')));
    }
    for known in ["pool-stuck", "power-low", "clock-ahead", "disk-failed", "spare-used", "volume-yielded"] {
        assert!(kinds.contains(known), "{known} in {kinds:?}");
    }
    let is_missing = |kind: &&String| {
        !runbook.contains(&format!("\n## {kind}\n")) && !runbook.contains(&format!("`{kind}`"))
    };
    let missing: Vec<_> = kinds.iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "{missing:?}");
    let is_unclear = |kind: &&String| lasting_after(kind).is_some() == ACTS.contains(&kind.as_str());
    assert_eq!(Vec::from_iter(kinds.iter().filter(is_unclear)), [""; 0]);
}

/// The kind that shows the state which a warning or an error reports, for as long as that lasts.
fn lasting_after(event: &str) -> Option<Kind> {
    let other = match event {
        "alert-not-delivered" | "authority-key-missing" | "replication-port-unavailable" => {
            Kind::FeatureUnavailable
        }
        "block-lost" | "rebuild-damage" | "map-damaged" | "pool-not-renewed" | "volume-verified" => {
            Kind::DataUnrecoverable
        }
        "disk-book" => Kind::StateUnwritable,
        "disk-not-retired" => Kind::DiskFailing,
        "fast-tier-suspended" => Kind::DiskOutOfService,
        "pool-key-trouble" => Kind::StartBlocked,
        "pool-map-lost" => Kind::PoolOffline,
        "volume-mirror" => Kind::NotRedundant,
        "window-closed" | "window-stuck" | "window-lost" => Kind::WindowInterrupted,
        _ => {
            return Kind::named(event)
                .or_else(|| Kind::ALL.into_iter().find(|kind| kind.is_caused_by(event)));
        }
    };
    Some(other)
}

/// The warnings and errors that record an act which is over.
const ACTS: &[&str] = &[
    "access-allowed",
    "administrator-revoked",
    "block-from-peer",
    "clock-ahead",
    "discovery-empty",
    "disk-retired",
    "duplicate-initiator",
    "hosts-warned",
    "join-refused",
    "last-path",
    "member-removed",
    "power-stop",
    "rehearsal-failed",
    "replica-adopted",
    "replica-differs",
    "replica-lost",
    "replica-reversed",
    "replication-snapshots-released",
    "sign-in-refused",
    "snapshot-set-aside",
    "spare-used",
    "volume-renamed",
    "volume-rolled-back",
    "volumes-recovered",
    "window-thinned",
];

#[test]
fn the_runbook_says_of_every_event_what_is_safe_and_what_to_do() {
    let runbook = std::fs::read_to_string(root().join("docs/manual/runbook.md")).unwrap();
    let sections = runbook.split("\n## ").skip(1).filter_map(|section| section.split_once('\n'));
    // Other sections have headings of several words.
    let events: Vec<_> = sections.filter(|(name, _)| !name.contains(' ')).collect();
    assert!(events.len() > 20, "{}", events.len());
    for (name, text) in events {
        for part in ["Safe", "Do"] {
            assert!(text.contains(&format!("\n- **{part}:** ")), "{name} has no **{part}:**");
        }
    }
}

/// Alerts, the status and the console say it of any cluster, as plain text.
#[test]
fn every_alert_and_every_error_says_what_is_safe() {
    let errors: BTreeSet<String> = sources().flat_map(|text| reported(&text, &ERROR)).collect();
    // The others show as an active alert in the status.
    let error_kinds: Vec<&str> =
        errors.iter().map(String::as_str).filter(|kind| !Kind::is_any_led_to_by(kind)).collect();
    assert!(
        error_kinds.contains(&"pool-stuck") && error_kinds.contains(&"chap-unreadable"),
        "{error_kinds:?}"
    );
    let warnings = ["certificate-expires", "snapshot-failed", "spare-unusable"];
    for kind in Kind::ALL.map(Kind::name).into_iter().chain(error_kinds).chain(warnings) {
        let said = safe(kind);
        assert!(said.ends_with('.') && !said.contains(['`', '*', '[', '…']), "{kind}: {said:?}");
        let words: Vec<&str> = said.split_whitespace().collect();
        let is_example =
            |pair: &[&str]| ["node", "volume", "witness"].contains(&pair[0]) && pair[1].len() == 1;
        assert!(!words.windows(2).any(is_example), "{kind}: {said}");
    }
}

/// Runs the script of docs/manual/power.md, where `ssh` ends so and `gemel` says this.
fn stop_hosts(ssh: &str, gemel: &str) -> Output {
    let guide = std::fs::read_to_string(root().join("docs/manual/power.md")).unwrap();
    let script = guide.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    let place = tempfile::tempdir().unwrap();
    for (name, does) in [("ssh", ssh), ("gemel", gemel), ("sleep", "exit 0")] {
        let path = place.path().join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{does}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let path = format!("{}:{}", place.path().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("PATH", path).env("GEMEL_SECONDS", "60").output().unwrap()
}

#[test]
fn the_script_for_hosts_ends_well_only_when_they_have_let_go() {
    let nodes = |sessions: u32| format!("echo '{{\"name\":\"a\",\"sessions\":{sessions}}}'");
    let gone = stop_hosts("exit 0", &nodes(0));
    assert!(gone.status.success(), "{gone:?}");
    let refused = stop_hosts("exit 255", &nodes(12));
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("192.0.2.22 may not") && said.contains("still logged in"), "{said}");
    assert!(!stop_hosts("exit 0", "exit 69").status.success(), "nobody knows");
}
