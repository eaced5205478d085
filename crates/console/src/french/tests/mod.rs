//! The catalogue agrees with itself, and sentences are fitted to it as nodes put them together.

mod sources;

use std::collections::BTreeSet;

use super::catalogue::{Template, lines};
use super::*;

#[test]
fn the_catalogue_is_well_formed() {
    let mut before = "fr";
    for (key, text) in lines().chain([("no", "the end")]) {
        let follows =
            matches!((before, key), ("of", "en") | ("en", "fr") | ("fr" | "no", "of" | "en" | "no"));
        assert!(follows, "{key} {text:?} behind {before}");
        assert!(key != "fr" || !text.contains('\''), "the apostrophe is ’: {text}");
        before = key;
    }
    let arguments = CATALOGUE.values().flatten().flat_map(|entry| &entry.french.arguments);
    let named = arguments.map(|argument| match argument.kind {
        Kind::Part { group, .. } => group,
        _ => SENTENCES,
    });
    assert_eq!(named.collect::<BTreeSet<_>>(), CATALOGUE.keys().copied().collect(), "groups in use, and all");
}

#[test]
fn both_languages_have_the_same_arguments_and_commands() {
    let kept = |template: &Template| {
        let text = filled(template, |argument| format!("{{{}}}", argument.name));
        let commands = text.split('`').skip(1).step_by(2);
        let options = text.split([' ', ',', ';', '`']).filter(|word| word.starts_with("--"));
        let names = template.arguments.iter().map(|argument| argument.name.as_str());
        names.chain(commands).chain(options).map(str::to_owned).collect::<BTreeSet<_>>()
    };
    for entry in CATALOGUE.values().flatten() {
        assert_eq!(kept(&entry.english), kept(&entry.french), "{entry:?}");
    }
}

#[test]
fn each_template_comes_out_as_its_own_french() {
    let mut wrong = Vec::new();
    for (group, entries) in CATALOGUE.iter() {
        for entry in entries {
            let [english, french] = example(entry);
            let found = Search { bytes_left: MOST_SEARCHED_BYTES / 10 }.known(group, &english, 0).map(marked);
            if found.as_ref() != Some(&french) {
                wrong.push(format!("{english}\n  is {found:?}\n  and not {french:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_sentence_is_found_as_the_reason_of_a_refusal_too() {
    for entry in &CATALOGUE[SENTENCES] {
        let [english, french] = example(entry);
        let event = format!("anne (viewer, console, ::1): disk fail 1: refused: {english}");
        let wanted = format!("anne (observateur, console, ::1) : disk fail 1 : refusé : {french}");
        assert_eq!(marked(translate(&event)), wanted);
    }
}

#[test]
fn sentences_within_sentences_are_translated() {
    check(&[
        (
            "volume vm-1: node a took it over: node b cannot be reached (192.0.2.2:3263: no answer)",
            "volume vm-1 : le nœud a a pris le relais : le nœud b est injoignable (192.0.2.2:3263 : pas de réponse)",
        ),
        (
            "volumes x, y and 3 more: node b is being brought up to date, 5 % of 1T at 90M/s, about 3h04m left",
            "pour les volumes x, y et 3 de plus, le nœud b est en resynchronisation, 5 % de 1T à 90M/s, encore 3h04m environ",
        ),
        (
            "volume x: not served; node a is stopping",
            "aucun nœud ne sert le volume x : le nœud a est en train de s’arrêter",
        ),
        ("node a is on battery (80 %, 10m left)", "le nœud a est sur batterie (80 %, encore 10m)"),
        ("35 °C, 900 h, 3 % worn, 2 media errors", "35 °C, 900 h, usé à 3 %, 2 erreurs du support"),
        (
            "host group esx was changed; new: p, q; gone: r",
            "le groupe d’hôtes esx a été modifié ; ajouts : p, q ; retraits : r",
        ),
        ("keep: \"a few\" is no whole number", "keep : \"a few\" n’est pas un nombre entier"),
    ]);
}

#[test]
fn names_are_never_translated() {
    check(&[
        ("volume nothing of 1G was created", "le volume nothing de 1G a été créé"),
        ("viewer is viewer now", "viewer est désormais observateur"),
        (
            "witness witness (no answer) cannot be reached (no answer); it is needed for a majority",
            "le témoin witness (no answer) est injoignable (pas de réponse) ; il est nécessaire pour une majorité",
        ),
        (
            "done (operator, command line, this machine): node room a 'B: hosts wait': done",
            "done (opérateur, ligne de commande, cette machine) : node room a 'B: hosts wait' : fait",
        ),
    ]);
}

#[test]
fn what_is_not_known_stays_english() {
    check(&[
        ("", ""),
        ("node a has news: of a later release", "<node a has news: of a later release>"),
        ("volume x is served by node a no longer", "<volume x is served by node a no longer>"),
        ("cannot read /k: Bad address (os error 14)", "impossible de lire /k : <Bad address (os error 14)>"),
    ]);
}

#[test]
fn no_text_takes_long_or_goes_deep() {
    let nested = marked(translate(&"volume x: ".repeat(2 * DEEPEST)));
    assert_eq!(nested.matches("volume x : ").count(), DEEPEST);
    for part in ["x: ", "é, ", "a (viewer, console, b): ", "nothing; ", "\"", " at 1/s, about 2 left"] {
        for count in [100, 2000, 200_000] {
            let text = part.repeat(count) + "🙂";
            assert!(plain(&text).ends_with('🙂'), "{part} {count} times");
        }
    }
    let mut search = Search { bytes_left: MOST_SEARCHED_BYTES };
    search.said(&"x: ".repeat(500), 0);
    assert_eq!(search.bytes_left, 0, "it was given up");
}

fn check(cases: &[(&str, &str)]) {
    for (english, french) in cases {
        assert_eq!(marked(translate(english)), *french);
    }
}

/// With what is English in angle brackets.
fn marked(pieces: Vec<Piece<'_>>) -> String {
    let shown = pieces.into_iter().map(|piece| match piece {
        Piece::French(text) => text.to_owned(),
        Piece::English(text) => format!("<{text}>"),
    });
    shown.collect()
}

/// An entry filled in, in English and in French.
fn example(entry: &Entry) -> [String; 2] {
    let value = |argument: &Argument, language: usize| match argument.kind {
        Kind::Name => format!("x-{}", argument.name),
        Kind::Text => format!("some {}", argument.name),
        Kind::Quoted => format!("\"some {}\"", argument.name),
        Kind::Said | Kind::Known => ["hosts wait", "les hôtes attendent"][language].to_owned(),
        Kind::Part { group, .. } => example(&CATALOGUE[group][0])[language].clone(),
    };
    [
        filled(&entry.english, |argument| value(argument, 0)),
        filled(&entry.french, |argument| value(argument, 1)),
    ]
}

fn filled(template: &Template, value: impl Fn(&Argument) -> String) -> String {
    let rest: String = template.arguments.iter().map(|argument| value(argument) + argument.behind).collect();
    format!("{}{rest}", template.start)
}
