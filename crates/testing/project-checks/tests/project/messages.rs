//! The Fluent catalogues in `locales/` agree with each other, with the sources and with the runbook.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use fluent_syntax::ast::Entry;
use gemel_test_support::sources::{self, files, root};

/// Variables by message identifier.
type Catalog = BTreeMap<String, BTreeSet<String>>;

#[test]
fn both_languages_have_the_same_messages_and_variables() {
    let (english, french) = (catalogs("en"), catalogs("fr"));
    assert_eq!(english.keys().collect::<Vec<_>>(), french.keys().collect::<Vec<_>>());
    for (name, english) in &english {
        let mut differences: Vec<_> =
            english.iter().filter(|(id, variables)| french[name].get(*id) != Some(variables)).collect();
        differences.extend(french[name].iter().filter(|(id, _)| !english.contains_key(*id)));
        assert!(differences.is_empty(), "{name}.ftl: {differences:?}");
    }
}

#[test]
fn identifiers_are_unique() {
    let mut seen = BTreeMap::new();
    for (name, catalog) in catalogs("en") {
        for id in catalog.into_keys() {
            assert_eq!(seen.insert(id.clone(), name.clone()), None, "{id} is also in {name}.ftl");
        }
    }
    assert!(seen.len() > 900, "{}", seen.len());
}

#[test]
fn every_message_in_the_sources_has_the_arguments_of_its_catalogue_entry() {
    let (catalogs, sources) = (catalogs("en"), sources::all());
    let (mut problems, mut checked) = (Vec::new(), 0);
    for source in sources.iter().filter(|source| source.package != "message") {
        let crate_root =
            sources.iter().find(|other| other.package == source.package && other.path == "lib.rs");
        let declared = crate_root.map(|root| calls(&root.text, "catalog!(").concat()).unwrap_or_default();
        for call in calls(&source.text, "message!(") {
            let (id, arguments) = call.split_first().unwrap();
            let passed =
                arguments.iter().map(|argument| argument.split('=').next().unwrap().trim().to_owned());
            let expected =
                declared.iter().find_map(|name| catalogs[name.trim_matches('"')].get(id.trim_matches('"')));
            if expected != Some(&passed.collect()) {
                problems.push(format!("{}: {call:?}, and the catalogue has {expected:?}", source.name()));
            }
            checked += 1;
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
    assert!(checked > 700, "{checked}");
}

#[test]
fn every_catalogue_entry_is_used_and_every_label_exists() {
    let sources = sources::all();
    let code = sources.iter().filter(|source| source.package != "message").map(sources::Source::code);
    let is_id = |text: &&str| text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let literals: BTreeSet<&str> = code.flat_map(|code| code.split('"')).filter(is_id).collect();
    let ids: BTreeSet<String> = catalogs("en").into_values().flat_map(Catalog::into_keys).collect();
    let is_computed =
        |id: &str| ["safe-", "console-word-", "list", "clauses"].iter().any(|start| id.starts_with(start));
    let unused: Vec<_> =
        ids.iter().filter(|id| !literals.contains(id.as_str()) && !is_computed(id)).collect();
    assert!(unused.is_empty(), "{unused:#?}");
    let labels = literals.iter().filter(|text| text.starts_with("console-") || text.starts_with("setup-"));
    let missing: Vec<_> = labels.filter(|id| !ids.contains(**id)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_console_loads_every_french_catalogue() {
    let locale = fs::read_to_string(root().join("crates/management/console/src/locale.rs")).unwrap();
    for name in catalogs("fr").keys().filter(|name| *name != "setup") {
        assert!(locale.contains(&format!("/fr/{name}.ftl")), "{name}.ftl");
    }
}

#[test]
fn alerts_and_the_runbook_agree_on_what_is_safe() {
    let runbook = fs::read_to_string(root().join("docs/manual/runbook.md")).unwrap();
    let runbook = runbook.split_whitespace().collect::<Vec<_>>().join(" ");
    for id in catalogs("en")["safe"].keys() {
        let kind = id.strip_prefix("safe-").unwrap();
        let section = runbook.split(" ## ").find(|section| section.starts_with(&format!("{kind} ")));
        let safe = gemel_control::control::attention::safe(kind);
        assert!(
            section.is_some_and(|section| section.contains(&format!("**Safe:** {safe}"))),
            "{kind}: {safe}"
        );
    }
}

/// The catalogues of a language, by file name.
fn catalogs(language: &str) -> BTreeMap<String, Catalog> {
    let mut catalogs = BTreeMap::new();
    for path in files(&root().join("locales").join(language), "ftl") {
        let text = fs::read_to_string(&path).unwrap();
        let resource = fluent_syntax::parser::parse(text.as_str());
        let resource = resource.unwrap_or_else(|(_, errors)| panic!("{}: {errors:?}", path.display()));
        let mut catalog = Catalog::new();
        for entry in resource.body {
            let Entry::Message(message) = &entry else { continue };
            let id = message.id.name.to_owned();
            let source = fluent_syntax::serializer::serialize(&fluent_syntax::ast::Resource {
                body: vec![Entry::Message(fluent_syntax::ast::Message { comment: None, ..message.clone() })],
            });
            let name = |rest: &str| rest.split([' ', '}']).next().unwrap().to_owned();
            let variables = source.split("{ $").skip(1).map(name).collect();
            assert_eq!(catalog.insert(id.clone(), variables), None, "{id} is twice in {}", path.display());
        }
        catalogs.insert(path.file_stem().unwrap().to_str().unwrap().to_owned(), catalog);
    }
    catalogs
}

/// The arguments of each call of a macro, split at the commas outside brackets and strings.
fn calls(source: &str, opening: &str) -> Vec<Vec<String>> {
    let arguments = |rest: &str| {
        let (mut arguments, mut depth, mut in_string, mut escaped) = (vec![String::new()], 0, false, false);
        for character in rest.chars() {
            match character {
                '"' if !escaped => in_string = !in_string,
                _ if in_string => {}
                '(' | '[' | '{' => depth += 1,
                ')' if depth == 0 => break,
                ')' | ']' | '}' => depth -= 1,
                ',' if depth == 0 => {
                    arguments.push(String::new());
                    continue;
                }
                _ => {}
            }
            escaped = character == '\\' && !escaped;
            arguments.last_mut().unwrap().push(character);
        }
        arguments.iter().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()).collect()
    };
    source.match_indices(opening).map(|(start, _)| arguments(&source[start + opening.len()..])).collect()
}
