//! The console's words, in each of its languages. The words of the protocol are among them; the sentences that nodes say
//! are left to `french`.

use gemel_rpc::json::{Named, name};

/// A language of the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// English.
    English,
    /// French.
    French,
}

/// Everything that the console itself says.
#[derive(Debug)]
pub struct Words {
    /// Whose they are.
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
    /// Words of the protocol, where this language has others: states, roles, severities, kinds of snapshots and members.
    pub terms: &'static [(&'static str, &'static str)],
}

impl Words {
    /// A fact that may be unknown.
    #[must_use]
    pub fn yes_or_no(&self, fact: Option<bool>) -> &'static str {
        match fact {
            Some(true) => self.yes,
            Some(false) => self.no,
            None => "",
        }
    }

    /// A state, by its number in the protocol.
    #[must_use]
    pub fn state_of<E: Named>(&self, number: i32) -> String {
        self.term(&name::<E>(number)).to_owned()
    }

    /// A word of the protocol.
    #[must_use]
    pub fn term<'a>(&self, word: &'a str) -> &'a str {
        let known = self.terms.iter().find(|(known, _)| *known == word);
        known.map_or(word, |(_, said)| *said)
    }
}

impl Language {
    /// The language that is asked for by name, else the one that a browser would like best (RFC 9110 section 12.5.4,
    /// without its weights: browsers list the best one first).
    #[must_use]
    pub fn of(named: Option<&str>, accepted: &str) -> Self {
        let wanted = named.unwrap_or(accepted).trim_start().to_ascii_lowercase();
        if wanted.starts_with("fr") { Self::French } else { Self::English }
    }

    /// One of two texts.
    #[must_use]
    pub fn say(self, english: &'static str, french: &'static str) -> &'static str {
        match self {
            Self::English => english,
            Self::French => french,
        }
    }

    /// Code and name of the other one.
    #[must_use]
    pub fn other(self) -> (&'static str, &'static str) {
        match self {
            Self::English => ("fr", "Français"),
            Self::French => ("en", "English"),
        }
    }

    /// Its words.
    #[must_use]
    pub fn words(self) -> &'static Words {
        match self {
            Self::English => &ENGLISH,
            Self::French => &FRENCH,
        }
    }
}

static ENGLISH: Words = Words {
    language: Language::English,
    code: "en",
    is_it_safe: "Is my data safe?",
    safe: "Yes, with full redundancy.",
    safe_on_one: "Yes, but some of it on one node only.",
    safe_disks: "Yes, but a pool has lost a disk.",
    safe_unseen: "It is kept, but not all of it can be reached.",
    is_it_served: "Is it being served?",
    served: "Yes, every volume.",
    served_none: "There is no volume yet.",
    not_served: "No:",
    must_i_act: "Must I do something?",
    nothing: "No.",
    heals: "No: it heals by itself.",
    act: "Yes: see below.",
    attention: "What is the matter",
    why: "Why",
    next_loss: "What the next loss would do",
    activity: "Activity of node",
    hour: "last hour",
    month: "last 30 days",
    operations: "Operations a second",
    throughput: "MiB a second",
    latency: "Latency, 99 of 100 at most, in ms",
    median: "Latency, 50 of 100 at most, in ms",
    pool_use: "Pool in use, in percent",
    reads: "reads",
    writes: "writes",
    nothing_yet: "nothing measured yet",
    volumes: "Volumes",
    pools: "Pools",
    disks: "Disks",
    name: "Name",
    state: "State",
    mirrored: "Mirrored",
    yes: "yes",
    no: "no",
    size: "Size",
    used: "Used",
    full_on: "At this rate full on",
    node: "Node",
    target: "Target",
    path: "Path",
    reason: "Reason",
    progress: "Progress",
    none: "none",
    witness: "witness",
    unseen: "not known from here",
    what_is_safe: "What is safe",
    to_do: "To do",
    stale: "This node has not answered since",
    terms: &[],
};

static FRENCH: Words = Words {
    language: Language::French,
    code: "fr",
    is_it_safe: "Mes données sont-elles en sécurité ?",
    safe: "Oui, avec toute la redondance.",
    safe_on_one: "Oui, mais une partie sur un seul nœud.",
    safe_disks: "Oui, mais un pool a perdu un disque.",
    safe_unseen: "Elles sont conservées, mais pas toutes accessibles.",
    is_it_served: "Sont-elles servies ?",
    served: "Oui, tous les volumes.",
    served_none: "Il n’y a pas encore de volume.",
    not_served: "Non :",
    must_i_act: "Dois-je faire quelque chose ?",
    nothing: "Non.",
    heals: "Non : cela se répare tout seul.",
    act: "Oui : voir ci-dessous.",
    attention: "Ce qui ne va pas",
    why: "Pourquoi",
    next_loss: "Ce que ferait la prochaine panne",
    activity: "Activité du nœud",
    hour: "dernière heure",
    month: "30 derniers jours",
    operations: "Opérations par seconde",
    throughput: "Mio par seconde",
    latency: "Latence, 99 sur 100 au plus, en ms",
    median: "Latence, 50 sur 100 au plus, en ms",
    pool_use: "Occupation du pool, en %",
    reads: "lectures",
    writes: "écritures",
    nothing_yet: "rien de mesuré pour l’instant",
    volumes: "Volumes",
    pools: "Pools",
    disks: "Disques",
    name: "Nom",
    state: "État",
    mirrored: "En miroir",
    yes: "oui",
    no: "non",
    size: "Taille",
    used: "Occupé",
    full_on: "À ce rythme plein le",
    node: "Nœud",
    target: "Cible",
    path: "Chemin",
    reason: "Raison",
    progress: "Avancement",
    none: "aucun",
    witness: "témoin",
    unseen: "état inconnu d’ici",
    what_is_safe: "Ce qui est en sécurité",
    to_do: "À faire",
    stale: "Ce nœud ne répond plus depuis",
    terms: &[
        ("ok", "ok"),
        ("in-sync", "synchronisé"),
        ("resyncing", "en resynchronisation"),
        ("solo", "sur un seul nœud"),
        ("offline", "hors ligne"),
        ("degraded", "dégradé"),
        ("rebuilding", "en reconstruction"),
        ("failing", "défaillant"),
        ("failed", "hors service"),
        ("missing", "absent"),
        ("spare", "en réserve"),
        ("up", "en marche"),
        ("maintenance", "en maintenance"),
        ("down", "injoignable"),
        ("unspecified", "inconnu"),
        ("unknown", "inconnu"),
        ("viewer", "observateur"),
        ("operator", "opérateur"),
        ("administrator", "administrateur"),
        ("info", "information"),
        ("warning", "avertissement"),
        ("error", "erreur"),
        ("manual", "utilisateur"),
        ("schedule", "planification"),
        ("resync", "resynchronisation"),
        ("node", "nœud"),
        ("witness", "témoin"),
    ],
};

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
    fn every_state_is_said_in_french() {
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
