//! The catalogue agrees with the sources. Where a string goes can't be told from its looks, so each one of several words, in the files
//! whose words reach the console, needs its French or a line that says that it needs none. Single words are not asked for.

use std::collections::BTreeSet;

use gemel_test_support::sources;

use super::super::catalogue::lines;

#[test]
fn all_that_nodes_say_has_its_french() {
    let listed: BTreeSet<&str> = english().collect();
    let mut missing = String::new();
    for (path, text) in sources().iter().filter(|(path, text)| is_heard(path, text)) {
        for literal in literals(text).iter().filter(|text| is_prose(text) && !listed.contains(text.as_str()))
        {
            missing += &format!("# {path}\nen \"{literal}\"\nfr \"\"\n\n");
        }
    }
    assert!(
        missing.is_empty(),
        "add these to {FILE} with their French, or as `no \"…\"` if the console never shows them:\n\n{missing}"
    );
}

#[test]
fn the_catalogue_has_nothing_that_nodes_do_not_say() {
    let sources = sources();
    let heard = sources.iter().filter(|(path, text)| is_heard(path, text));
    let mut said: BTreeSet<String> = heard.flat_map(|(_, text)| literals(text)).collect();
    let runbook = std::fs::read_to_string(sources::root().join("docs/runbook.md")).unwrap();
    let safe = runbook.split("\n- ").filter_map(|item| item.strip_prefix("**Safe:**"));
    said.extend(safe.map(|text| text.split_whitespace().collect::<Vec<_>>().join(" ")));
    let stale: Vec<&str> = english().filter(|text| !said.contains(*text)).collect();
    assert!(stale.is_empty(), "no source has these any more; change or delete them in {FILE}: {stale:#?}");
    for start in HEARD.iter().chain(UNHEARD) {
        assert!(sources.iter().any(|(path, _)| path.starts_with(start)), "there is no source {start}");
    }
}

#[test]
fn strings_are_found_where_they_may_be_shown() {
    let source = r##"
        // "a comment"
        fn f<'a>(x: &'a str) { g('"', '\'', '(', r#"a "raw" one"#); tracing::warn!(x = h("a log"), "a log");
            refuse(format!("say \"{x}\" \
                            again")) }"##;
    assert_eq!(literals(source), ["say \"{x}\" again"]);
    assert!(is_prose("{x} is gone") && !is_prose("{name}: {reason}") && !is_prose("disk-failed"));
}

fn english() -> impl Iterator<Item = &'static str> {
    lines().filter(|(key, _)| ["en", "no"].contains(key)).map(|(_, text)| text)
}

/// Whether the words of a file reach the console: it is listed, or makes events below the daemon.
fn is_heard(path: &str, text: &str) -> bool {
    let closest = |starts: &[&str]| {
        starts.iter().filter(|start| path.starts_with(**start)).map(|start| start.len()).max()
    };
    match (closest(HEARD), closest(UNHEARD)) {
        (None, None) => text.contains("Severity::"),
        (heard, unheard) => heard > unheard,
    }
}

/// Name and text of the sources of all crates, without their tests.
fn sources() -> Vec<(String, String)> {
    let without_tests = |source: sources::Source| {
        // The table of calls has commands alone, as the audit log notes them.
        let end = ["mod tests {", "\ncalls! {"].iter().filter_map(|end| source.text.find(end)).min();
        (source.name(), source.text[..end.unwrap_or(source.text.len())].to_owned())
    };
    sources::all().into_iter().filter(|source| !source.name().contains("/tests")).map(without_tests).collect()
}

/// The strings of a source, but for raw ones and those in calls that are [`SILENT`].
fn literals(source: &str) -> Vec<String> {
    let (mut found, mut silent, mut rest) = (Vec::new(), Vec::new(), source);
    while let Some(place) = rest.find(['"', '\'', '/', '(', ')']) {
        let (before, sign) = (&rest[..place], rest.as_bytes()[place]);
        rest = &rest[place + 1..];
        match sign {
            b'/' if rest.starts_with('/') => rest = rest.split_once('\n').unwrap().1,
            b'\'' if rest.starts_with('\\') => rest = rest[2..].split_once('\'').unwrap().1,
            b'\'' if rest.chars().nth(1) == Some('\'') => rest = rest.split_once('\'').unwrap().1,
            b'"' if before.ends_with("r#") => rest = rest.split_once("\"#").unwrap().1,
            b'"' => {
                let literal = take_string(&mut rest);
                if !silent.contains(&true) && !before.ends_with("must_use = ") {
                    found.push(literal);
                }
            }
            b'(' => {
                let called = before.rsplit([' ', '.']).next().unwrap();
                silent.push(SILENT.iter().any(|start| format!("{called}(").starts_with(start)));
            }
            b')' => _ = silent.pop(),
            _ => {}
        }
    }
    found
}

/// Takes what is left of a string, as the catalogue writes it.
fn take_string(rest: &mut &str) -> String {
    let mut text = String::new();
    loop {
        let (plain, behind) = rest.split_at(rest.find(['"', '\\']).unwrap());
        text += plain;
        if let Some(behind) = behind.strip_prefix('"') {
            *rest = behind;
            return text;
        }
        *rest = &behind[2..];
        match &behind[..2] {
            "\\\n" => *rest = rest.trim_start(),
            "\\\"" => text.push('"'),
            escape => text += escape,
        }
    }
}

/// Whether a string has a space and a word of its own, and is no option of a command.
fn is_prose(text: &str) -> bool {
    let mut own = text.split('{').map(|part| part.rsplit('}').next().unwrap());
    let has_word =
        own.any(|part| part.as_bytes().windows(2).any(|two| two.iter().all(u8::is_ascii_alphabetic)));
    has_word && text.contains(' ') && !text.trim_start().starts_with("--")
}

const FILE: &str = "crates/console/src/french/catalogue.txt";
/// Calls whose strings are for the service's log, or for programmers.
const SILENT: &[&str] =
    &["tracing::", "assert", "debug_assert", "expect(", "panic!", "unreachable!", "println!", "eprintln!"];
/// Prefixes (crate, then path below its `src`) of the files whose words reach the console.
const HEARD: &[&str] = &[
    "array/disks",
    "array/election",
    "array/owner",
    "array/superblock",
    "base/iscsi_name",
    "cluster/name",
    "cluster/quorum/mod",
    "cluster/sealing",
    "cluster/state/",
    "cluster/versions",
    "console/certificate",
    "control/",
    "daemon/",
    "data-plane/",
    "disk/encrypted/record",
    "disk/file",
    "disk/lib",
    "disk/lock",
    "disk/open",
    "iscsi/login/mod",
    "mirror-stream/",
    "mirror/message",
    "node/",
    "pair/",
    "peer/authority",
    "peer/dial",
    "peer/hello",
    "peer/joining/book",
    "peer/joining/desk",
    "peer/link",
    "peer/quorum",
    "peer/tls",
    "rpc/",
    "service/",
    "store-api/lib",
    "store/recovery",
    "volume/device",
    "volume/history",
    "volume/resize",
    "volume/snapshot",
];
/// Exceptions, which write for terminals, mail and other programs, or have both languages themselves.
const UNHEARD: &[&str] = &[
    "cli/",
    "cluster-sim/",
    "console/",
    "control/alerts/message",
    "control/alerts/watch",
    "control/metrics",
    "data-plane/data/memory_pool",
    "data-plane/pool_keys/commands",
    "node/config/mod",
    "node/own_addresses",
    "node/syslog",
    "service/listen",
    "setup/",
    "store-sim/",
    "testkit/",
];
