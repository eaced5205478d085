//! An act is one line of text: a `gemel` command with its caller, a host's I/O, or an accident.
//!
//! Any list of acts is a valid walk. An act that does not apply is refused by the product, or left out by the walk.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::requests;
use crate::view::Cluster;

/// One step of a walk, such as `operator: gemel volume resize db +1M` or `kill a`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    /// A token's name, or the node at which the act takes place. Empty for root at either node of the pair.
    pub(crate) caller: String,
    pub(crate) words: Vec<String>,
}

/// An API token that every site has. One whose name begins with `far` is for the third site.
pub(crate) struct Token {
    pub name: &'static str,
    pub role: &'static str,
    /// The value of the label `platform`.
    pub scope: Option<&'static str>,
    pub quota_bytes: u64,
}

impl Act {
    /// Reads a saved walk. Lines that start with `#` are comments.
    pub fn parse_list(text: &str) -> Vec<Self> {
        let lines = text.lines().map(str::trim);
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Self::new).collect()
    }

    pub(crate) fn new(line: &str) -> Self {
        let (caller, rest) = line.split_once(": ").unwrap_or(("", line));
        Self { caller: caller.trim().to_owned(), words: rest.split_whitespace().map(str::to_owned).collect() }
    }

    pub(crate) fn is_command(&self) -> bool {
        self.words[0] == "gemel"
    }

    /// Such as `volume create` or `kill`.
    pub(crate) fn verb(&self) -> String {
        self.words[usize::from(self.is_command())..self.first_argument()].join(" ")
    }

    /// The words between the verb and the first option.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = &str> {
        self.words[self.first_argument()..]
            .iter()
            .map(String::as_str)
            .take_while(|word| !word.starts_with("--"))
    }

    /// Empty if there is none.
    pub(crate) fn argument(&self, index: usize) -> &str {
        self.arguments().nth(index).unwrap_or_default()
    }

    /// The first argument as a volume and a snapshot, which may be empty.
    pub(crate) fn source(&self) -> (&str, &str) {
        self.argument(0).split_once('@').unwrap_or((self.argument(0), ""))
    }

    /// The label that selects the volumes of a command.
    pub(crate) fn selector(&self) -> Option<&str> {
        match self.source().0 {
            "" if self.restores_group() => self.option("--label"),
            name => name.strip_prefix("label:"),
        }
    }

    /// Whether it rolls back or clones several volumes, all or none.
    pub(crate) fn restores_group(&self) -> bool {
        let name = self.source().0;
        matches!(self.verb().as_str(), "snapshot rollback" | "clone create")
            && (name.is_empty() || name.contains([',', ':']))
    }

    /// The act that gives two commands at once, one on each node. `None` if the model could not follow them.
    pub(crate) fn together(one: &Self, other: &Self) -> Option<Self> {
        let fits = |act: &Self, beside: &Self| {
            let is_verb = |act: &Self, words: &[&str]| words.iter().any(|word| act.verb().ends_with(word));
            let subjects = ["volume ", "snapshot ", "clone ", "policy ", "access ", "host "];
            // The model finds the volume of a rollback by its name.
            let is_unclear =
                act.restores_group() || is_verb(beside, &["rollback", "rename", "volume delete"]);
            act.is_command()
                && act.token().is_none()
                && act.cluster() == Cluster::Pair
                && subjects.iter().any(|subject| act.verb().starts_with(subject))
                && !(is_verb(act, &["import", "export", "migrate"])
                    || is_verb(act, &["rollback"]) && is_unclear)
                && !["NOTED-POINT", "--shrink", "--accept-loss"].iter().any(|word| act.has(word))
        };
        let line = format!("together {} & {}", one.words[1..].join(" "), other.words[1..].join(" "));
        (fits(one, other) && fits(other, one)).then(|| Self::new(&line))
    }

    /// The two commands of `together`.
    pub(crate) fn halves(&self) -> [Self; 2] {
        let line = self.words[1..].join(" ");
        let (one, other) = line.split_once(" & ").unwrap_or_else(|| panic!("{self} has no second command"));
        [Self::new(&format!("a: gemel {one}")), Self::new(&format!("b: gemel {other}"))]
    }

    /// The same command, which also names everything that the other one names.
    pub(crate) fn beside(&self, other: &Self) -> Self {
        let words = [&self.words[..], &["--beside".to_owned()], &other.words[1..]].concat();
        Self { words, ..self.clone() }
    }

    /// Whether its caller may destroy data by accepting a loss (api.md).
    pub(crate) fn may_accept_loss(&self) -> bool {
        self.token().is_none_or(|token| token.role == "administrator" && token.scope.is_none())
    }

    pub(crate) fn has(&self, word: &str) -> bool {
        self.words.iter().any(|given| given == word)
    }

    /// Whether a word, or a part of a path or of `VOLUME@SNAPSHOT`, is this name.
    pub(crate) fn mentions(&self, name: &str) -> bool {
        self.words.iter().flat_map(|word| word.split(['@', '/', ','])).any(|part| part == name)
    }

    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.words.iter().skip_while(|word| *word != name).nth(1).map(String::as_str)
    }

    /// For `<FILE:BYTES`: standard input is a pipe that ends after so many bytes of the file.
    pub(crate) fn input(&self) -> Option<(&str, usize)> {
        let (file, bytes) = self.words.last()?.strip_prefix('<')?.split_once(':')?;
        Some((file, size(bytes) as usize))
    }

    /// For `>BYTES`: standard output is a pipe that is closed after so many bytes.
    pub(crate) fn output_limit(&self) -> Option<u64> {
        self.words.last()?.strip_prefix('>').map(size)
    }

    pub(crate) fn cluster(&self) -> Cluster {
        if self.caller.starts_with("far") { Cluster::Far } else { Cluster::Pair }
    }

    pub(crate) fn token(&self) -> Option<&'static Token> {
        TOKENS.iter().find(|token| token.name == self.caller)
    }

    /// The line for a shell. What is no command becomes a comment.
    pub(crate) fn for_shell(&self) -> String {
        if self.verb() == "together" {
            return self.halves().map(|half| half.for_shell() + " & ").concat() + "wait";
        }
        if !self.is_command() {
            return format!("# {self}");
        }
        if let Some((method, path, body)) = self.token().and_then(|_| requests::of(self)) {
            let body = if body.is_null() { String::new() } else { format!(" '{body}'") };
            return format!("GEMEL_TOKEN_FILE={}.token gemel api {method} '{path}'{body}", self.caller);
        }
        let node = if self.caller.is_empty() { String::new() } else { format!("--cluster {} ", self.caller) };
        let command = format!("gemel {node}{}", self.command_line().join(" "));
        match (self.input(), self.output_limit()) {
            (Some((file, bytes)), _) => format!("head -c {bytes} {file} | {command}"),
            (_, Some(bytes)) => format!("{command} | head -c {bytes}"),
            _ => command,
        }
    }

    /// The arguments of `gemel`.
    pub(crate) fn command_line(&self) -> Vec<&str> {
        self.words[1..].iter().map(String::as_str).filter(|word| !word.starts_with(['<', '>'])).collect()
    }

    fn first_argument(&self) -> usize {
        match self.words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["gemel", _, "group" | "chap" | "spare" | "administrator", _, ..]
            | ["gemel", "user", "token", _, ..] => 4,
            ["gemel", ..] => self.words.len().min(3),
            _ => 1,
        }
    }
}

impl fmt::Display for Act {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.caller.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.caller, self.words.join(" "))
    }
}

/// The bytes of `512`, `64K` or `+1M`.
pub(crate) fn size(text: &str) -> u64 {
    let shift = match text.chars().last() {
        Some('K') => 10,
        Some('M') => 20,
        _ => 0,
    };
    text.trim_end_matches(['K', 'M']).parse::<u64>().unwrap_or_else(|_| panic!("{text:?} is no size"))
        << shift
}

pub(crate) const TOKENS: &[Token] = &[
    Token { name: "viewer", role: "viewer", scope: None, quota_bytes: 0 },
    Token { name: "operator", role: "operator", scope: None, quota_bytes: 0 },
    Token { name: "administrator", role: "administrator", scope: None, quota_bytes: 0 },
    Token { name: "pve", role: "administrator", scope: Some("pve"), quota_bytes: 0 },
    Token { name: "k8s", role: "administrator", scope: Some("k8s"), quota_bytes: 7 << 20 },
    Token { name: "k8s-node", role: "operator", scope: Some("k8s"), quota_bytes: 7 << 20 },
    Token { name: "far-lab", role: "administrator", scope: Some("lab"), quota_bytes: 0 },
];
