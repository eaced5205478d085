//! Renders the labels and messages of the setup pages in the user's language, from `locales/*/setup.ftl`.

use super::Client;
use gemel_console::Language;
use gemel_message::{Catalog, Message};

impl Client {
    /// The text of a catalogue entry that has no arguments.
    pub(super) fn label(&self, id: &'static str) -> &'static str {
        let label = self.catalog().label(id);
        debug_assert!(label.is_some(), "label {id} is not in the catalogue, or has a placeable");
        label.unwrap_or(id)
    }

    /// A message as plain text. Error details from the commands that setup runs stay English.
    pub(super) fn translate(&self, message: &Message) -> String {
        self.catalog().translate(message).unwrap_or_else(|| message.to_string())
    }

    fn catalog(&self) -> &'static Catalog {
        match self.language {
            Language::English => &crate::CATALOG,
            Language::French => &FRENCH,
        }
    }
}

static FRENCH: Catalog = Catalog::new("fr", &[include_str!("../../../../locales/fr/setup.ftl")]);
