//! What nodes say, in French. Events are kept as English sentences, and refusals may come from another release, so a sentence is
//! fitted to the format string that it was made of, and its arguments are put into the French of that (`catalogue.txt`).
//!
//! Guarantees: of the templates that fit, the one with most text of its own is taken; only arguments that the catalogue calls
//! sentences or parts are translated, so names never are; what fits nothing stays English, and says so; time and depth are bounded,
//! whatever the text. It is for display only: nothing is decided by it. Escaping is left to who shows the pieces.

mod catalogue;

use self::catalogue::{Argument, CATALOGUE, Entry, Kind, SENTENCES};

/// A piece of a translation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// French, or of no language: names, figures, commands.
    French(&'a str),
    /// What the catalogue does not know.
    English(&'a str),
}

/// A sentence of a node, in French as far as that is known.
pub fn translate(sentence: &str) -> Vec<Piece<'_>> {
    Search { bytes_left: MOST_SEARCHED_BYTES }.said(sentence, 0)
}

/// The same as plain text.
pub fn plain(sentence: &str) -> String {
    translate(sentence).into_iter().map(|(Piece::French(text) | Piece::English(text))| text).collect()
}

/// The search for the templates of one sentence. Nothing fits any more when it has looked at too much.
struct Search {
    bytes_left: usize,
}

/// What stands for an argument in a sentence.
struct Value<'a> {
    argument: &'static Argument,
    text: &'a str,
    /// None where it fits whatever it says: that is translated when all the rest is known to fit.
    pieces: Option<Vec<Piece<'a>>>,
}

impl Search {
    fn said<'a>(&mut self, text: &'a str, depth: usize) -> Vec<Piece<'a>> {
        if text.is_empty() {
            return Vec::new();
        }
        let found = self.known(SENTENCES, text, depth).or_else(|| self.joined(text, depth));
        found.unwrap_or_else(|| vec![Piece::English(text)])
    }

    /// A known sentence, with its reason or the rest of a list behind it.
    fn joined<'a>(&mut self, text: &'a str, depth: usize) -> Option<Vec<Piece<'a>>> {
        self.spend(text.len())?;
        text.match_indices([':', ';', ',']).find_map(|(end, _)| {
            let (english, french) = JOINTS.iter().find(|(english, _)| text[end..].starts_with(english))?;
            let first = self.known(SENTENCES, &text[..end], depth)?;
            let rest = self.said(&text[end + english.len()..], depth + 1);
            Some([first, vec![Piece::French(french)], rest].concat())
        })
    }

    fn known<'a>(&mut self, group: &str, text: &'a str, depth: usize) -> Option<Vec<Piece<'a>>> {
        let entries = CATALOGUE.get(group).filter(|_| depth < DEEPEST)?;
        self.spend(entries.len())?;
        entries.iter().find_map(|entry| self.fit(entry, text, depth + 1))
    }

    fn fit<'a>(&mut self, entry: &'static Entry, text: &'a str, depth: usize) -> Option<Vec<Piece<'a>>> {
        let rest =
            text.strip_prefix(entry.english.start).filter(|rest| rest.ends_with(entry.english.end()))?;
        let mut values = Vec::new();
        self.split(&entry.english.arguments, rest, depth, &mut values)?;
        let mut pieces = vec![Piece::French(entry.french.start)];
        for argument in &entry.french.arguments {
            let value = values.iter().find(|value| value.argument.name == argument.name)?;
            pieces.extend(value.pieces.clone().unwrap_or_else(|| self.said(value.text, depth)));
            pieces.push(Piece::French(argument.behind));
        }
        Some(pieces)
    }

    /// Shares all of a text out among arguments, to each as little as lets the rest fit.
    fn split<'a>(
        &mut self,
        arguments: &'static [Argument],
        text: &'a str,
        depth: usize,
        values: &mut Vec<Value<'a>>,
    ) -> Option<()> {
        let Some((argument, others)) = arguments.split_first() else { return text.is_empty().then_some(()) };
        self.spend(text.len())?;
        let longest = if argument.kind == Kind::Name { names_length(text) } else { text.len() };
        let shortest = if others.is_empty() { text.len().checked_sub(argument.behind.len())? } else { 0 };
        let before = values.len();
        (shortest..=longest).find_map(|end| {
            let (own, rest) = text.split_at_checked(end)?;
            let rest = rest.strip_prefix(argument.behind)?;
            values.truncate(before);
            if values.iter().any(|value| value.argument.name == argument.name && value.text != own) {
                return None;
            }
            values.push(self.value(argument, own, depth)?);
            self.split(others, rest, depth, values)
        })
    }

    fn value<'a>(&mut self, argument: &'static Argument, text: &'a str, depth: usize) -> Option<Value<'a>> {
        let kept = |fits: bool| fits.then(|| vec![Piece::French(text)]);
        let pieces = match argument.kind {
            Kind::Said => return Some(Value { argument, text, pieces: None }),
            Kind::Name => kept(!text.is_empty() && !text.ends_with([':', ';', ',', ' '])),
            Kind::Text => kept(true),
            Kind::Quoted => kept(text.starts_with(['"', '\'']) && text.ends_with(['"', '\''])),
            Kind::Known => self.known(SENTENCES, text, depth),
            Kind::Part { group, or_name } => self
                .known(group, text, depth)
                .or_else(|| kept(text.is_empty() || (or_name && names_length(text) == text.len()))),
        }?;
        Some(Value { argument, text, pieces: Some(pieces) })
    }

    fn spend(&mut self, bytes: usize) -> Option<()> {
        self.bytes_left = self.bytes_left.saturating_sub(bytes + 1);
        (self.bytes_left > 0).then_some(())
    }
}

/// How much of the start of a text may be names: they have no spaces, but for those behind the commas of a list.
fn names_length(text: &str) -> usize {
    let mut spaces = text.match_indices(' ').map(|(place, _)| place);
    spaces.find(|place| !text[..*place].ends_with(',')).unwrap_or(text.len())
}

/// What nodes put between sentences, and how French writes it.
const JOINTS: [(&str, &str); 3] = [(": ", " : "), ("; ", " ; "), (", ", ", ")];
/// Sentences within or behind each other.
const DEEPEST: usize = 12;
/// Bytes that are looked at for one sentence, each as often as it is: some milliseconds.
const MOST_SEARCHED_BYTES: usize = 1 << 19;

#[cfg(test)]
mod tests;
