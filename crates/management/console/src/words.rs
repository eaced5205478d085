//! The console's languages, and the labels of the status page. The text is in `locales/*/console.ftl`.

use std::sync::LazyLock;

use gemel_rpc::json::{Named, name};

/// A language of the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    English,
    French,
}

/// The labels of the status page and the names of protocol values, loaded once per language.
#[derive(Debug)]
pub struct Words {
    pub language: Language,
    /// For the `lang` attribute.
    pub code: &'static str,
    /// The first question.
    pub is_it_safe: &'static str,
    /// Its answers.
    pub safe: &'static str,
    pub safe_on_one: &'static str,
    pub safe_disks: &'static str,
    pub safe_unseen: &'static str,
    /// The second question.
    pub is_it_served: &'static str,
    /// Its answers.
    pub served: &'static str,
    pub served_none: &'static str,
    pub not_served: &'static str,
    /// The third question.
    pub must_i_act: &'static str,
    /// Its answers.
    pub nothing: &'static str,
    pub heals: &'static str,
    pub act: &'static str,
    /// Headings.
    pub attention: &'static str,
    pub why: &'static str,
    pub next_loss: &'static str,
    pub activity: &'static str,
    pub hour: &'static str,
    pub month: &'static str,
    pub operations: &'static str,
    pub throughput: &'static str,
    pub latency: &'static str,
    pub median: &'static str,
    pub pool_use: &'static str,
    pub reads: &'static str,
    pub writes: &'static str,
    pub nothing_yet: &'static str,
    pub volumes: &'static str,
    pub pools: &'static str,
    pub disks: &'static str,
    /// Columns.
    pub name: &'static str,
    pub state: &'static str,
    pub mirrored: &'static str,
    pub yes: &'static str,
    pub no: &'static str,
    pub size: &'static str,
    pub used: &'static str,
    /// The day on which a pool is full, at the growth so far.
    pub full_on: &'static str,
    pub node: &'static str,
    pub target: &'static str,
    pub path: &'static str,
    pub reason: &'static str,
    pub progress: &'static str,
    pub none: &'static str,
    /// The picture.
    pub witness: &'static str,
    pub unseen: &'static str,
    pub what_is_safe: &'static str,
    pub to_do: &'static str,
    pub stale: &'static str,
    /// Protocol values and their labels: states, roles, severities, and kinds of snapshots and members.
    pub terms: &'static [(&'static str, &'static str)],
}

impl Words {
    /// "yes", "no", or nothing if the value is unknown.
    pub(crate) fn yes_or_no(&self, fact: Option<bool>) -> &'static str {
        match fact {
            Some(true) => self.yes,
            Some(false) => self.no,
            None => "",
        }
    }

    /// The label of a state, by its number in the protocol.
    pub fn state_of<E: Named>(&self, number: i32) -> String {
        self.term(&name::<E>(number)).to_owned()
    }

    /// The label of a protocol value. An unknown value is returned as it is.
    pub fn term<'a>(&self, word: &'a str) -> &'a str {
        let known = self.terms.iter().find(|(known, _)| *known == word);
        known.map_or(word, |(_, label)| *label)
    }

    fn load(language: Language, code: &'static str) -> Self {
        let label = |id| language.label(id);
        let terms = TERMS.iter().filter_map(|word| Some((*word, language.protocol_label(word)?)));
        Self {
            language,
            code,
            is_it_safe: label("console-question-safe"),
            safe: label("console-answer-redundant"),
            safe_on_one: label("console-answer-one-node"),
            safe_disks: label("console-answer-pool-degraded"),
            safe_unseen: label("console-answer-data-offline"),
            is_it_served: label("console-question-served"),
            served: label("console-answer-all-served"),
            served_none: label("console-answer-no-volumes"),
            not_served: label("console-answer-not-served"),
            must_i_act: label("console-question-action"),
            nothing: label("console-answer-no-action"),
            heals: label("console-answer-recovering"),
            act: label("console-answer-action-needed"),
            attention: label("console-active-alerts"),
            why: label("console-cause"),
            next_loss: label("console-next-failure"),
            activity: label("console-activity-of-node"),
            hour: label("console-last-hour"),
            month: label("console-last-month"),
            operations: label("console-iops"),
            throughput: label("console-throughput"),
            latency: label("console-latency-p99"),
            median: label("console-latency-p50"),
            pool_use: label("console-pool-usage"),
            reads: label("console-reads"),
            writes: label("console-writes"),
            nothing_yet: label("console-no-samples"),
            volumes: label("console-volumes"),
            pools: label("console-pools"),
            disks: label("console-disks"),
            name: label("console-name"),
            state: label("console-state"),
            mirrored: label("console-mirrored"),
            yes: label("console-yes"),
            no: label("console-no"),
            size: label("console-size"),
            used: label("console-used"),
            full_on: label("console-full-date"),
            node: label("console-node"),
            target: label("console-target"),
            path: label("console-path"),
            reason: label("console-reason"),
            progress: label("console-progress"),
            none: label("console-none"),
            witness: label("console-witness"),
            unseen: label("console-state-unknown"),
            what_is_safe: label("console-what-is-safe"),
            to_do: label("console-action"),
            stale: label("console-no-response-since"),
            terms: terms.collect::<Vec<_>>().leak(),
        }
    }
}

impl Language {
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

    /// The code and name of the other language.
    pub fn other(self) -> (&'static str, &'static str) {
        match self {
            Self::English => ("fr", "Français"),
            Self::French => ("en", "English"),
        }
    }

    /// The labels in this language.
    pub fn words(self) -> &'static Words {
        match self {
            Self::English => &ENGLISH,
            Self::French => &FRENCH,
        }
    }
}

static ENGLISH: LazyLock<Words> = LazyLock::new(|| Words::load(Language::English, "en"));
static FRENCH: LazyLock<Words> = LazyLock::new(|| Words::load(Language::French, "fr"));

/// The protocol values that have a label.
#[rustfmt::skip]
const TERMS: &[&str] = &[
    "ok", "in-sync", "resyncing", "solo", "offline", "degraded", "rebuilding", "failing", "failed", "missing", "spare",
    "up", "maintenance", "down", "unspecified", "unknown",
    "viewer", "operator", "administrator",
    "info", "warning", "error",
    "manual", "schedule", "resync", "received",
    "source", "replica", "promoting", "promoted", "connected", "disconnected",
    "waiting", "transferring", "paused", "behind", "diverged", "stopped", "checking", "unreachable",
    "node", "witness",
];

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
                assert!(FRENCH.terms.iter().any(|(known, _)| *known == word), "{word}");
                assert_eq!(ENGLISH.state_of::<E>(number), word);
            }
        }
        check::<VolumeState>();
        check::<PoolState>();
        check::<DiskState>();
        check::<NodeState>();
        check::<Severity>();
        let roles = Role::ALL.into_iter().map(|role| role.as_str());
        for word in roles.chain(["manual", "schedule", "resync", "node", "witness"]) {
            assert_ne!(FRENCH.term(word), word);
            assert_eq!(ENGLISH.term(word), word);
        }
        assert_eq!(FRENCH.state_of::<VolumeState>(VolumeState::InSync.into()), "synchronisé");
    }
}
