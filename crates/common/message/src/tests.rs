//! Messages in two languages, nested, stored, and from other releases.

use super::{Catalog, Message, ToMessage};
use crate::message;

pub(super) static CATALOG: Catalog = Catalog::new(
    "en",
    &["failed = disk { $disk } failed: { $reason }
timeout = timed out
disks = { $count ->
    [one] one disk
   *[other] { $count } disks
}"],
);

static FRENCH: Catalog = Catalog::new(
    "fr",
    &[r#"failed = panne du disque { $disk } : { $reason }
timeout = délai dépassé
clauses = { " ; " }"#],
);

struct Timeout;

impl ToMessage for Timeout {
    fn to_message(&self) -> Message {
        message!("timeout")
    }
}

#[test]
fn arguments_are_translated_and_names_are_kept() {
    let disk = "007";
    let failed = message!("failed", disk, reason = Timeout);
    assert_eq!(failed, "disk 007 failed: timed out");
    assert!(failed.has_id("failed") && failed.has_id("timeout") && !failed.has_id("disks"));
    assert_eq!(FRENCH.translate(&failed).unwrap(), "panne du disque 007 : délai dépassé");
    assert_eq!(FRENCH.label("timeout"), Some("délai dépassé"));
}

#[test]
fn counts_select_plural_forms() {
    assert_eq!(message!("disks", count = 1), "one disk");
    assert_eq!(message!("disks", count = 4_000_000_000_u32), "4000000000 disks");
    assert_eq!(message!("disks", count = u64::MAX), "18446744073709551615 disks");
}

#[test]
fn clauses_take_the_separator_of_the_language() {
    let both = Message::clauses([message!("timeout"), Message::default(), Message::plain("sdb")]);
    assert_eq!(both, "timed out; sdb");
    assert_eq!(FRENCH.translate(&both).unwrap(), "délai dépassé ; sdb");
}

#[test]
fn a_message_of_another_release_is_not_translated() {
    let stored = |id: &str| Message::from_parts("as it was".to_owned(), id.to_owned(), Vec::new());
    for id in ["", "unknown", "failed"] {
        assert_eq!(FRENCH.translate(&stored(id)), None, "{id}");
    }
}

#[test]
fn an_os_error_number_leaves_the_text() {
    let failed = message!("failed", disk = 1, reason = std::io::Error::from_raw_os_error(111));
    assert_eq!(failed, "disk 1 failed: Connection refused");
    assert_eq!(failed.os_error(), Some("111"));
    assert_eq!(crate::with_os_error(&failed), "disk 1 failed: Connection refused (os error 111)");
    assert_eq!(Message::plain("a (os error x)"), "a (os error x)");
    let two = Message::plain("a (os error 1), b (os error 2)");
    assert_eq!((two.as_str(), two.os_error(), two.arguments().len()), ("a, b", Some("1"), 1));
}

#[test]
fn a_message_survives_json() {
    let failed = message!("failed", disk = 2, reason = Timeout);
    assert_eq!(serde_json::from_str::<Message>(&serde_json::to_string(&failed).unwrap()).unwrap(), failed);
}
