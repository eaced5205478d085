//! The console's languages, and their words for protocol values. The text is in `locales/*/console.ftl`.

use gemel_rpc::json::{Named, name};

/// A language of the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    English,
    French,
}

impl Language {
    /// "yes", "no", or nothing if the value is unknown.
    pub(crate) fn yes_or_no(self, fact: Option<bool>) -> &'static str {
        match fact {
            Some(true) => self.label("console-yes"),
            Some(false) => self.label("console-no"),
            None => "",
        }
    }

    /// The label of a state, by its number in the protocol.
    pub fn state_of<E: Named>(self, number: i32) -> String {
        self.term(&name::<E>(number)).to_owned()
    }

    /// The label of a protocol value. An unknown value is returned as it is.
    pub fn term(self, word: &str) -> &str {
        self.protocol_label(word).unwrap_or(word)
    }

    /// The language that is requested by name, or else the first one in the `Accept-Language` header (RFC 9110
    /// section 12.5.4). Weights are ignored, because browsers list the preferred language first.
    pub fn of(named: Option<&str>, accepted: &str) -> Self {
        let wanted = named.unwrap_or(accepted).trim_start().to_ascii_lowercase();
        if wanted.starts_with("fr") { Self::French } else { Self::English }
    }

    /// Selects one of two strings. Use it for punctuation only: text belongs in the catalogues.
    pub fn say(self, english: &'static str, french: &'static str) -> &'static str {
        match self {
            Self::English => english,
            Self::French => french,
        }
    }

    /// For the `lang` attribute.
    pub fn code(self) -> &'static str {
        self.say("en", "fr")
    }

    /// The code and name of the other language.
    pub fn other(self) -> (&'static str, &'static str) {
        match self {
            Self::English => ("fr", "Français"),
            Self::French => ("en", "English"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::user::Role;
    use gemel_rpc::management::{DiskState, NodeState, PoolState, Severity, VolumeState};

    #[test]
    fn the_first_language_that_a_browser_names_is_used() {
        assert_eq!(Language::of(None, "fr-FR,fr;q=0.9,en;q=0.8"), Language::French);
        assert_eq!(Language::of(None, "en-US,fr;q=0.5"), Language::English);
        assert_eq!(Language::of(None, "de"), Language::English);
        assert_eq!(Language::of(Some("en"), "fr"), Language::English);
    }

    #[test]
    fn every_state_has_a_french_label() {
        fn check<E: Named>() {
            for number in (0..64).filter(|number| E::try_from(*number).is_ok()) {
                let word = name::<E>(number);
                assert!(Language::French.protocol_label(&word).is_some(), "{word}");
                assert_eq!(Language::English.state_of::<E>(number), word);
            }
        }
        check::<VolumeState>();
        check::<PoolState>();
        check::<DiskState>();
        check::<NodeState>();
        check::<Severity>();
        let roles = Role::ALL.into_iter().map(|role| role.as_str());
        for word in roles.chain(["manual", "schedule", "resync", "node", "witness"]) {
            assert_ne!(Language::French.term(word), word);
            assert_eq!(Language::English.term(word), word);
        }
        assert_eq!(Language::French.state_of::<VolumeState>(VolumeState::InSync.into()), "synchronisé");
    }
}
