//! The catalogue as templates. The head of `catalogue.txt` says how it is written; that it is so is left to the tests.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Entries by their group, the most specific first.
pub static CATALOGUE: LazyLock<BTreeMap<&str, Vec<Entry>>> = LazyLock::new(|| {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    let (mut group, mut english) = (SENTENCES, "");
    for (key, text) in lines() {
        match key {
            "of" => group = text,
            "en" => english = text,
            "fr" => {
                groups.entry(group).or_default().push(Entry::new(english, text));
                group = SENTENCES;
            }
            _ => {}
        }
    }
    for entries in groups.values_mut() {
        entries.sort_by_key(|entry| Reverse(entry.english.own_bytes()));
    }
    groups
});

/// The same in both languages.
#[derive(Debug)]
pub struct Entry {
    /// What a node says.
    pub english: Template,
    /// What is shown for it.
    pub french: Template,
}

/// A format string, taken apart.
#[derive(Debug)]
pub struct Template {
    /// What is in front of the first argument.
    pub start: &'static str,
    /// In their order.
    pub arguments: Vec<Argument>,
}

/// A place in a template that is filled in.
#[derive(Debug)]
pub struct Argument {
    /// Its name, or its number among those that have none.
    pub name: String,
    /// What may stand there.
    pub kind: Kind,
    /// What follows, up to the next one.
    pub behind: &'static str,
}

/// What may stand for an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A name or a figure, or a list of them.
    Name,
    /// Anything that is not to be translated.
    Text,
    /// The same in quotation marks.
    Quoted,
    /// Any sentence.
    Said,
    /// A sentence of the catalogue.
    Known,
    /// An entry of a group, or nothing; with `or_name` a name too.
    Part { group: &'static str, or_name: bool },
}

impl Entry {
    fn new(english: &'static str, french: &'static str) -> Self {
        let (mut english, french) = (Template::parse(english), Template::parse(french));
        // What the English has behind a colon is for Rust's formatter.
        for argument in &mut english.arguments {
            let same = french.arguments.iter().find(|other| other.name == argument.name);
            argument.kind = same.map_or(Kind::Name, |same| same.kind);
        }
        Self { english, french }
    }
}

impl Template {
    /// Double braces are arguments too: nodes fill those in later.
    fn parse(text: &'static str) -> Self {
        let mut parts = text.split('{');
        let start = parts.next().unwrap_or_default();
        let mut numbers = 0_u32..;
        let arguments = parts.filter_map(|part| {
            let (inside, behind) = part.split_once('}')?;
            let (name, kind) = inside.split_once(':').unwrap_or((inside, ""));
            let name = if name.is_empty() { numbers.next()?.to_string() } else { name.to_owned() };
            Some(Argument { name, kind: Kind::parse(kind), behind: behind.trim_start_matches('}') })
        });
        Self { start, arguments: arguments.collect() }
    }

    /// What is behind the last argument.
    pub fn end(&self) -> &'static str {
        self.arguments.last().map_or("", |last| last.behind)
    }

    fn own_bytes(&self) -> usize {
        self.start.len() + self.arguments.iter().map(|argument| argument.behind.len()).sum::<usize>()
    }
}

impl Kind {
    fn parse(word: &'static str) -> Self {
        match word {
            "" => Self::Name,
            "text" => Self::Text,
            "quoted" => Self::Quoted,
            "said" => Self::Said,
            "known" => Self::Known,
            group => Self::Part { group: group.trim_end_matches('?'), or_name: group.ends_with('?') },
        }
    }
}

/// Key and text of each line that is no comment. One of another form is all key.
pub fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines =
        include_str!("catalogue.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.strip_suffix('"').and_then(|line| line.split_once(" \"")).unwrap_or((line, "")))
}

/// The group of the entries that name none.
pub const SENTENCES: &str = "";
