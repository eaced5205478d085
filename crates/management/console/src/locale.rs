//! Renders labels and messages in the user's language, from the Fluent catalogues in `locales/`.
//!
//! A message carries its English text, so English needs only the console's own labels. The French catalogue has the
//! messages of every crate. A message that it lacks is shown in English: plain text, an event stored by release 0.1.0, or
//! a message from a peer that runs another release.

use maud::{Html, html};
use tonic::Status;

use super::words::Language;
use gemel_message::{Catalog, Message};
use gemel_rpc::management::Text;

impl Language {
    /// The text of a catalogue entry that has no arguments.
    pub(crate) fn label(self, id: &'static str) -> &'static str {
        let label = self.catalog().label(id);
        debug_assert!(label.is_some(), "label {id} is not in the catalogue, or has a placeable");
        label.unwrap_or(id)
    }

    /// The same for an identifier that a request has supplied.
    pub(crate) fn known_label(self, id: &str) -> Option<&'static str> {
        self.catalog().label(id)
    }

    /// The label of a protocol value, such as `in-sync`.
    pub(crate) fn protocol_label(self, word: &str) -> Option<&'static str> {
        self.catalog().label(&format!("console-word-{word}"))
    }

    /// A message as escaped HTML. On a French page, an untranslated message is marked as English.
    pub(crate) fn render(self, message: &Message) -> Html {
        if self == Self::English || message.is_empty() {
            return html! { (message.as_str()) };
        }
        match FRENCH.translate(message) {
            Some(text) => html! { (text) },
            None => html! { span lang="en" { (message.as_str()) } },
        }
    }

    /// Renders a protocol field and the `_text` field beside it.
    pub(crate) fn render_field(self, english: &str, text: &Option<Text>) -> Html {
        self.render(&gemel_rpc::text::decode(english, text))
    }

    /// Renders an API error.
    pub(crate) fn render_status(self, status: &Status) -> Html {
        self.render(&gemel_rpc::error::message(status))
    }

    /// A message as plain text, not escaped.
    pub(crate) fn translate(self, message: &Message) -> String {
        let translated = if self == Self::French { FRENCH.translate(message) } else { None };
        translated.unwrap_or_else(|| message.to_string())
    }

    fn catalog(self) -> &'static Catalog {
        match self {
            Self::English => &crate::CATALOG,
            Self::French => &FRENCH,
        }
    }
}

static FRENCH: Catalog = Catalog::new(
    "fr",
    &[
        include_str!("../../../../locales/fr/common.ftl"),
        include_str!("../../../../locales/fr/base.ftl"),
        include_str!("../../../../locales/fr/disk.ftl"),
        include_str!("../../../../locales/fr/array.ftl"),
        include_str!("../../../../locales/fr/store-api.ftl"),
        include_str!("../../../../locales/fr/source.ftl"),
        include_str!("../../../../locales/fr/store.ftl"),
        include_str!("../../../../locales/fr/replication.ftl"),
        include_str!("../../../../locales/fr/jobs.ftl"),
        include_str!("../../../../locales/fr/volume.ftl"),
        include_str!("../../../../locales/fr/iscsi.ftl"),
        include_str!("../../../../locales/fr/mirror.ftl"),
        include_str!("../../../../locales/fr/cluster.ftl"),
        include_str!("../../../../locales/fr/pair.ftl"),
        include_str!("../../../../locales/fr/rpc.ftl"),
        include_str!("../../../../locales/fr/peer.ftl"),
        include_str!("../../../../locales/fr/mirror-stream.ftl"),
        include_str!("../../../../locales/fr/model.ftl"),
        include_str!("../../../../locales/fr/node.ftl"),
        include_str!("../../../../locales/fr/data-plane.ftl"),
        include_str!("../../../../locales/fr/control.ftl"),
        include_str!("../../../../locales/fr/services.ftl"),
        include_str!("../../../../locales/fr/api.ftl"),
        include_str!("../../../../locales/fr/alerts.ftl"),
        include_str!("../../../../locales/fr/safe.ftl"),
        include_str!("../../../../locales/fr/daemon.ftl"),
        include_str!("../../../../locales/fr/console.ftl"),
    ],
);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_message::message;

    fn both(message: &Message) -> [String; 2] {
        [Language::English, Language::French].map(|language| language.render(message).into_string())
    }

    #[test]
    fn labels_and_messages_are_translated() {
        assert_eq!(Language::English.label("console-sign-out"), "Sign out");
        assert_eq!(Language::French.label("console-sign-out"), "Se déconnecter");
        let timeout = message!("console-node-timed-out", node = "b");
        assert_eq!(both(&timeout), ["node b is not responding", "le nœud b ne répond pas"]);
    }

    #[test]
    fn a_nested_message_is_translated_after_crossing_the_api() {
        let reason = message!("console-node-timed-out", node = "b");
        let outer = message!("console-certificate-unusable", path = "/x", reason);
        let (english, text) = gemel_rpc::text::encode(&outer);
        let french = Language::French.render_field(&english, &text).into_string();
        assert!(french.contains("/x : le nœud b ne répond pas ;"), "{french}");
        let status = gemel_rpc::error::status(tonic::Code::Unavailable, outer);
        assert_eq!(Language::French.render_status(&status).into_string(), french);
    }

    #[test]
    fn arguments_are_escaped() {
        let timeout = message!("console-node-timed-out", node = "<b>");
        assert_eq!(both(&timeout), ["node &lt;b&gt; is not responding", "le nœud &lt;b&gt; ne répond pas"]);
        assert_eq!(Language::French.translate(&timeout), "le nœud <b> ne répond pas");
    }

    #[test]
    fn an_untranslated_message_is_marked_as_english() {
        for id in ["", "from-a-later-release"] {
            let stored = Message::from_parts("a <b>".to_owned(), id.to_owned(), Vec::new());
            assert_eq!(both(&stored), ["a &lt;b&gt;", "<span lang=\"en\">a &lt;b&gt;</span>"]);
            assert_eq!(Language::French.translate(&stored), "a <b>");
        }
        assert_eq!(both(&Message::default()), ["", ""]);
    }
}
