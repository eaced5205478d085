//! Fluent catalogues. They are compiled into the programs and parsed on first use.

use std::borrow::Cow;
use std::sync::OnceLock;

use fluent_bundle::concurrent::FluentBundle;
use fluent_bundle::{FluentArgs, FluentResource, FluentValue};

use super::{CLAUSES, LIST, Message};

/// The messages of one language.
pub struct Catalog {
    language: &'static str,
    sources: &'static [&'static str],
    bundle: OnceLock<FluentBundle<FluentResource>>,
}

impl Catalog {
    /// A catalogue for the language with this tag (`en`), from the contents of Fluent files.
    pub const fn new(language: &'static str, sources: &'static [&'static str]) -> Self {
        Self { language, sources, bundle: OnceLock::new() }
    }

    /// Creates a message; see [`message!`](crate::message).
    pub fn message(&self, id: &str, arguments: Vec<(&str, Message)>) -> Message {
        let text = self.format(id, arguments.iter().map(|(name, value)| (*name, value.text.clone())));
        debug_assert!(text.is_some(), "message {id} is not in the catalogue, or lacks an argument");
        let text = text.unwrap_or_else(|| id.to_owned());
        let arguments = arguments.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Message { text, id: id.to_owned(), arguments }
    }

    /// The message in this language. `None` for plain text, and for a message of another release that this catalogue lacks.
    /// Arguments that cannot be translated stay English.
    pub fn translate(&self, message: &Message) -> Option<String> {
        let arguments = message.arguments.iter().map(|(name, value)| {
            (name.as_str(), self.translate(value).unwrap_or_else(|| value.text.clone()))
        });
        match message.id() {
            LIST | CLAUSES => {
                let separator = self.format(message.id(), std::iter::empty())?;
                Some(arguments.map(|(_, text)| text).collect::<Vec<_>>().join(&separator))
            }
            id => self.format(id, arguments),
        }
    }

    /// The text of a message that has no arguments or other placeables.
    pub fn label(&self, id: &str) -> Option<&str> {
        let bundle = self.bundle();
        match bundle.format_pattern(bundle.get_message(id)?.value()?, None, &mut Vec::new()) {
            Cow::Borrowed(text) => Some(text),
            Cow::Owned(_) => None,
        }
    }

    fn format<'a>(&self, id: &str, arguments: impl Iterator<Item = (&'a str, String)>) -> Option<String> {
        let bundle = self.bundle();
        let pattern = bundle.get_message(id)?.value()?;
        let arguments: FluentArgs<'_> = arguments.map(|(name, text)| (name, value(text))).collect();
        let mut errors = Vec::new();
        let text = bundle.format_pattern(pattern, Some(&arguments), &mut errors);
        errors.is_empty().then(|| text.into_owned())
    }

    fn bundle(&self) -> &FluentBundle<FluentResource> {
        self.bundle.get_or_init(|| {
            let mut bundle = FluentBundle::new_concurrent(self.language.parse().into_iter().collect());
            // Isolation marks would end up in logs, and in commands that people copy.
            bundle.set_use_isolating(false);
            for source in self.sources {
                // The project's tests reject a file with a syntax error.
                let resource =
                    FluentResource::try_new((*source).to_owned()).unwrap_or_else(|(valid, _)| valid);
                bundle.add_resource_overriding(resource);
            }
            bundle
        })
    }
}

/// A count selects plural forms. Other digits, such as the name `007`, stay as they are.
fn value(text: String) -> FluentValue<'static> {
    match text.parse::<u32>() {
        Ok(count) if count.to_string() == text => count.into(),
        _ => text.into(),
    }
}
