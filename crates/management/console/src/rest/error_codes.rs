//! The codes that an API error can have: a category, or the identifier of a message in a node's catalogues.

use std::collections::BTreeMap;

/// The codes of errors without a message identifier.
const CATEGORIES: [(&str, &str); 13] = [
    ("invalid-argument", "the request is invalid"),
    ("unauthenticated", "the token is missing, invalid or expired"),
    ("permission-denied", "the role does not allow this"),
    ("not-found", "the resource does not exist"),
    ("method-not-allowed", "the resource does not support the method"),
    ("already-exists", "the resource exists already"),
    ("failed-precondition", "the current state does not allow this"),
    ("precondition-failed", "If-Match or If-None-Match does not hold"),
    ("aborted", "another change came first"),
    ("request-too-large", "the body is too large"),
    ("unavailable", "a node or the quorum does not respond"),
    ("unimplemented", "a node runs a release without this operation"),
    ("internal", "the node failed"),
];

macro_rules! catalogs {
    ($($name:literal),*) => { [$(include_str!(concat!("../../../../../locales/en/", $name, ".ftl"))),*] };
}

/// Any of these messages can be the cause of an error, although many occur only in events.
const CATALOGS: [&str; 23] = catalogs![
    "alerts",
    "api",
    "array",
    "base",
    "cluster",
    "control",
    "daemon",
    "data-plane",
    "disk",
    "mirror",
    "mirror-stream",
    "model",
    "node",
    "pair",
    "peer",
    "replication",
    "jobs",
    "rpc",
    "services",
    "source",
    "store",
    "store-api",
    "volume"
];

/// Each code with the first line of its English text.
pub fn all() -> BTreeMap<&'static str, &'static str> {
    let own = include_str!("../../../../../locales/en/console.ftl").lines();
    let own = own.filter(|line| line.starts_with("rest-") || line.starts_with("console-node-timed-out "));
    let lines = CATALOGS.into_iter().flat_map(str::lines).chain(own);
    let entries = lines.filter(|line| line.starts_with(|first: char| first.is_ascii_lowercase()));
    entries
        .filter_map(|line| line.split_once(" ="))
        .map(|(code, text)| (code, text.trim()))
        .chain(CATEGORIES)
        .collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_codes_of_calls_and_of_alert_deliveries_are_listed() {
        for code in ["volume-exists", "volume-not-replicated", "delivery-timed-out"] {
            assert!(super::all().contains_key(code), "{code}");
        }
    }

    #[test]
    fn every_catalogue_that_a_call_can_use_is_listed() {
        let unused = ["common", "console", "iscsi", "safe", "setup"];
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../locales/en")).unwrap() {
            let path = file.unwrap().path();
            let is_listed = super::CATALOGS.contains(&&*std::fs::read_to_string(&path).unwrap());
            assert!(is_listed || unused.iter().any(|name| path.file_stem().unwrap() == *name), "{path:?}");
        }
    }
}
