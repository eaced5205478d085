//! Escapes control characters in text for people, so that a name, path or message cannot command their terminal, forge a
//! line or reorder what they read.
//!
//! Such a character is shown as `\n` or `\u{1b}`. Backslashes stay as they are, so escaping twice changes nothing. JSON
//! keeps its exact values.

use std::collections::BTreeSet;
use std::fmt::Write;

use clap::error::ContextValue;
use serde::Serialize;
use serde_json::Value;

/// `text` as a single line.
pub fn line(text: &str) -> String {
    escaped(text, |_| false)
}

/// A text of several lines that presents `subject`. Only the line breaks of its layout remain: those that came with a
/// string in `subject` or with an argument of the program are escaped.
pub fn page(text: &str, subject: &(impl Serialize + ?Sized)) -> String {
    let mut values: BTreeSet<_> =
        std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    // The value of an option may be joined to its name.
    values.extend(values.clone().iter().filter_map(|word| Some(word.split_once('=')?.1.to_owned())));
    collect_strings(serde_json::to_value(subject).unwrap_or_default(), &mut values);
    let mut foreign = BTreeSet::new();
    for value in &values {
        let Some((first_line, _)) = value.split_once('\n') else { continue };
        let starts = text.match_indices('\n').filter_map(|(at, _)| at.checked_sub(first_line.len()));
        for start in starts.filter(|start| text.as_bytes()[*start..].starts_with(value.as_bytes())) {
            foreign.extend(value.match_indices('\n').map(|(at, _)| start + at));
        }
    }
    escaped(text, |at| !foreign.contains(&at))
}

/// An error's text. Its further lines are indented, so that none of them can pass for a message of its own.
pub fn error(text: &str) -> String {
    page(text.trim_end_matches('\n'), &()).replace('\n', "\n  ")
}

/// `item` as one line of JSON.
///
/// # Errors
/// If `item` has no JSON form.
pub fn json(item: &impl Serialize) -> serde_json::Result<String> {
    let mut text = String::new();
    // JSON itself requires escapes only below U+0020.
    for character in serde_json::to_string(item)?.chars() {
        match is_control(character) {
            true => write!(text, "\\u{:04x}", u32::from(character)).expect("a string can grow"),
            false => text.push(character),
        }
    }
    Ok(text)
}

/// Writes one line to standard error.
pub fn notice(text: &str) {
    eprintln!("{}", line(text));
}

/// Prints a help text or a usage error, which may quote the program's arguments.
pub(crate) fn print_usage(mut message: clap::Error) {
    let has_controls = std::env::args_os().any(|word| word.to_string_lossy().contains(is_control));
    if has_controls && message.use_stderr() {
        let quoted: Vec<_> = message.context().map(|(kind, value)| (kind, value.clone())).collect();
        for (kind, value) in quoted {
            if let ContextValue::String(text) = value {
                message.insert(kind, ContextValue::String(line(&text)));
            }
        }
        eprintln!("{}", error(&message.to_string()));
    } else {
        // Nothing can be done if the text cannot be written.
        let _ = message.print();
    }
}

/// `is_layout` says whether the line break at an offset stays.
fn escaped(text: &str, is_layout: impl Fn(usize) -> bool) -> String {
    let mut result = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        match is_control(character) && !(character == '\n' && is_layout(at)) {
            true => result.extend(character.escape_default()),
            false => result.push(character),
        }
    }
    result
}

/// C0, DEL and C1, Unicode's line and paragraph separators, and its directional formatting characters (UAX #9).
fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn collect_strings(value: Value, strings: &mut BTreeSet<String>) {
    match value {
        Value::String(text) if text.contains('\n') => drop(strings.insert(text)),
        Value::Array(items) => items.into_iter().for_each(|item| collect_strings(item, strings)),
        Value::Object(fields) => {
            let parts = fields.into_iter().flat_map(|(name, value)| [Value::String(name), value]);
            parts.for_each(|part| collect_strings(part, strings));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const HOSTILE: &str = "/é\u{1b}[2J\nFORGED\r\u{7f}\u{9b}\u{2028}\u{202e}\0";
    const SHOWN: &str = r"/é\u{1b}[2J\nFORGED\r\u{7f}\u{9b}\u{2028}\u{202e}\u{0}";

    #[test]
    fn a_line_has_no_control_characters_and_is_stable() {
        assert_eq!(line(HOSTILE), SHOWN);
        for text in [SHOWN, "l’hôte « a »\u{202f}: \"C:\\x\" 東京"] {
            assert_eq!(line(text), text);
        }
    }

    #[test]
    fn a_page_keeps_only_its_own_line_breaks() {
        let subject = json!({ "disks": [{ "path": HOSTILE }], "labels": { "\n\nx": 1 } });
        let text = format!("Disks\n  {HOSTILE}\n\n\nx\nend\n");
        assert_eq!(page(&text, &subject), format!("Disks\n  {SHOWN}\n\\n\\nx\nend\n"));
    }

    #[test]
    fn only_the_first_line_of_an_error_starts_at_the_margin() {
        assert_eq!(error("line 2\nx = \u{1b}c\n"), "line 2\n  x = \\u{1b}c");
    }

    #[test]
    fn json_is_printable_and_keeps_its_values() {
        let text = json(&[HOSTILE]).unwrap();
        assert!(!text.contains(is_control), "{text:?}");
        assert_eq!(serde_json::from_str::<Vec<String>>(&text).unwrap(), [HOSTILE]);
    }
}
