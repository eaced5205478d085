//! Checks that the commands quoted in documents and messages are valid.

mod reference;

use std::collections::BTreeSet;
use std::path::Path;

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use gemel_test_support::sources::{self, files, root};

use super::args::Arguments;

/// Splits a command into words like a shell, assuming that quotes enclose whole words.
fn words(command: &str) -> Vec<String> {
    let parts = command.split('\'').enumerate();
    let words = parts.flat_map(|(index, part)| match index % 2 {
        0 => part.split_whitespace().map(str::to_owned).collect(),
        _ => vec![part.to_owned()],
    });
    words.collect()
}

/// Expands alternatives such as `on|off` into separate commands.
fn alternatives(words: &[String]) -> Vec<Vec<String>> {
    match words.iter().position(|word| word.contains('|')) {
        None => vec![words.to_vec()],
        Some(place) => {
            let replaced = words[place].split('|').flat_map(|choice| {
                let mut words = words.to_vec();
                words[place] = choice.to_owned();
                alternatives(&words)
            });
            replaced.collect()
        }
    }
}

/// Whether a word is a placeholder for the user to fill in.
fn is_placeholder(word: &str) -> bool {
    word.contains(['{', '…']) || word.starts_with(|first: char| first.is_ascii_uppercase())
}

/// Why a command is invalid. A command that is only mentioned may omit its arguments.
fn problem(command: &str, is_mentioned: bool) -> Option<String> {
    let plain = command.replace(['[', ']', '\\'], "");
    alternatives(&words(&plain)).into_iter().find_map(|words| {
        let placeholders: BTreeSet<&String> = words.iter().filter(|word| is_placeholder(word)).collect();
        let error = Arguments::try_parse_from(&words).err()?;
        let given = match error.get(ContextKind::InvalidValue) {
            Some(ContextValue::String(given)) => given.clone(),
            _ => String::new(),
        };
        let is_fine = match error.kind() {
            ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
                placeholders.contains(&given) || is_mentioned && given.is_empty()
            }
            ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => is_mentioned,
            _ => false,
        };
        (!is_fine).then(|| format!("{}: {error}", words.join(" ")))
    })
}

/// The first command of a shell line.
fn first_command(line: &str) -> &str {
    let ends = [" #", " | ", " > ", " && ", " || ", ") ", "; "];
    ends.iter().fold(line, |line, end| line.split(end).next().unwrap_or(line)).trim_end_matches(')')
}

#[test]
fn documents_name_valid_commands() {
    let root = root();
    let mut documents = files(&root.join("docs"), "md");
    documents.push(root.join("README.md"));
    let (mut problems, mut count) = (Vec::new(), 0);
    let mut check = |document: &Path, command: &str, is_mentioned| {
        count += 1;
        let found = problem(command, is_mentioned);
        problems.extend(found.map(|problem| format!("{}: {problem}", document.display())));
    };
    for document in documents {
        let text = std::fs::read_to_string(&document).unwrap().replace("\\\n", " ");
        let (mut is_code, mut prose) = (false, String::new());
        for line in text.lines().map(str::trim_start) {
            if line.starts_with("```") {
                is_code = !is_code;
            } else if !is_code {
                prose = prose + line + " ";
            } else if let Some(command) = line.strip_prefix("gemel ") {
                check(&document, first_command(&format!("gemel {command}")), false);
            }
        }
        // The strings in `KEYS` look like commands, but are on-disk constants.
        let quoted = prose.split('`').skip(1).step_by(2).filter(|quoted| quoted.starts_with("gemel "));
        quoted.filter(|quoted| !KEYS.contains(quoted)).for_each(|quoted| check(&document, quoted, true));
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(count > 150, "only {count} commands were found");
}

/// The name and text of every source file and English catalogue, without comments.
fn texts_with_messages() -> Vec<(String, String)> {
    let mut texts = Vec::new();
    // The site test's generators are templates, which its walks expand and run.
    for source in sources::all().into_iter().filter(|source| source.name() != "site/draw/table.rs") {
        let lines = source.code().lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
        // Join strings that continue on the next line.
        texts.push((source.name(), lines.collect::<Vec<_>>().join("\n").replace("\\\n", "")));
    }
    for catalog in files(&root().join("locales/en"), "ftl") {
        let text = std::fs::read_to_string(&catalog).unwrap();
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        // Make each variable one word.
        texts.push((catalog.display().to_string(), lines.join("\n").replace("{ $", "{").replace(" }", "}")));
    }
    texts
}

#[test]
fn messages_name_valid_commands() {
    let (mut problems, mut count) = (Vec::new(), 0);
    for (name, code) in texts_with_messages() {
        for (place, _) in code.match_indices("gemel ") {
            let (before, rest) = code.split_at(place);
            let end = match before.ends_with('`') {
                // A version, not a command.
                _ if rest.starts_with("gemel {") => continue,
                true => rest.find('`'),
                false if BEFORE.iter().any(|known| before.ends_with(known)) => {
                    rest.find(['"', '\\', ',', ';', ')', '`', '\n'])
                }
                false => continue,
            };
            count += 1;
            let command = &rest[..end.unwrap_or(rest.len())];
            problems.extend(problem(command, true).map(|problem| format!("{name}: {problem}")));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(count > 80, "only {count} commands were found");
}

#[test]
fn an_invalid_command_is_detected() {
    for wrong in ["gemel volume grow x", "gemel status --all", "gemel node maintenance on|of b", "gemel disk"]
    {
        assert!(problem(wrong, false).is_some(), "{wrong}");
    }
    assert!(problem("gemel volume resize x --size much", true).is_some());
    assert!(problem("gemel volume resize {name} --size SIZE", false).is_none());
}

/// The strings that can precede a command in a message, other than a backtick.
const BEFORE: [&str; 5] = [": ", "; ", "then ", " (", "\\n    "];
/// On-disk magic and key derivation strings.
const KEYS: [&str; 2] = ["gemel encrypted", "gemel pool key 1"];
