//! Reads a dump of callgrind, and sums its counts by crate.
//!
//! A function belongs to the first crate of gemel that its name mentions, and otherwise to the first crate. Allocations,
//! clock reads and copies are calls. They belong to the nearest callers outside the standard library, in proportion to
//! those callers' calls. The lockstep's own work is left out.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;

use crate::counts::{ALLOCATIONS, CLOCK_READS, COPIED_BYTES, Counts, INSTRUCTIONS, MISSES};

/// The counts of one thread in one period.
#[derive(Debug)]
pub struct Dump {
    /// The period's number.
    pub period: u32,
    /// The thread's name.
    pub thread: String,
    /// The counts of each crate.
    pub by_crate: BTreeMap<String, Counts>,
}

/// Reads the dumps in a folder.
///
/// # Errors
/// If one cannot be read.
pub fn read_all(folder: &Path) -> io::Result<Vec<Dump>> {
    let mut dumps = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        dumps.extend(Dump::parse(&String::from_utf8_lossy(&std::fs::read(entry?.path())?)));
    }
    Ok(dumps)
}

impl Dump {
    /// `None` if the text is no dump of a period.
    fn parse(text: &str) -> Option<Self> {
        let header = |name| text.lines().take(40).find_map(|line| line.strip_prefix(name));
        let (period, thread) = header("desc: Trigger: Client Request: ")?.split_once(' ')?;
        let events = Vec::from_iter(header("events: ")?.split(' '));
        let graph = Graph::parse(text, &events);
        let mut by_crate = BTreeMap::new();
        for (name, function) in &graph.0 {
            if crate_of(name) != LOCKSTEP {
                *by_crate.entry(crate_of(name).to_owned()).or_default() += function.own;
                graph.charge(name, function.calls_made, MAX_DEPTH, &mut by_crate);
            }
        }
        Some(Self { period: period.parse().ok()?, thread: thread.to_owned(), by_crate })
    }
}

/// The functions, by name.
#[derive(Default)]
struct Graph<'a>(HashMap<&'a str, Function<'a>>);

#[derive(Default)]
struct Function<'a> {
    own: Counts,
    calls_made: Counts,
    /// Who called it, and how often.
    callers: HashMap<&'a str, f64>,
}

impl<'a> Graph<'a> {
    fn parse(text: &'a str, events: &[&str]) -> Self {
        let (mut graph, mut names) = (Self::default(), HashMap::new());
        // A name is given once, as `(7) name`, and then as `(7)`.
        let mut resolve = |value: &'a str| {
            let (number, name) = value.split_once(' ').unwrap_or((value, ""));
            *names.entry(number).or_insert(name)
        };
        let (mut current, mut callee, mut calls) = ("", "", None::<f64>);
        for line in text.lines() {
            match line.split_once('=') {
                Some(("fn", value)) => current = resolve(value),
                Some(("cfn", value)) => callee = resolve(value),
                Some(("calls", value)) => {
                    calls = value.split(' ').next().and_then(|count| count.parse().ok())
                }
                _ if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) => {
                    // A position, and the events up to the last that is not zero.
                    let sum = |wanted: &[&str]| -> f64 {
                        let values = events.iter().zip(line.split(' ').skip(1));
                        let values = values.filter(|(event, _)| wanted.contains(event));
                        values.filter_map(|(_, value)| value.parse::<f64>().ok()).sum()
                    };
                    match calls.take() {
                        Some(calls) => graph.add_calls(current, callee, calls, sum(&["Dw"])),
                        None => {
                            let own = &mut graph.0.entry(current).or_default().own.0;
                            own[INSTRUCTIONS] += sum(&["Ir"]);
                            own[MISSES] += sum(&["ILmr", "DLmr", "DLmw"]);
                        }
                    }
                }
                _ => {}
            }
        }
        graph
    }

    fn add_calls(&mut self, caller: &'a str, callee: &'a str, calls: f64, stores: f64) {
        *self.0.entry(callee).or_default().callers.entry(caller).or_default() += calls;
        let made = &mut self.0.entry(caller).or_default().calls_made.0;
        if ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"].iter().any(|name| callee.ends_with(name))
        {
            made[ALLOCATIONS] += calls;
        } else if callee == "clock_gettime" {
            made[CLOCK_READS] += calls;
        } else if callee.starts_with("__memcpy_") || callee.starts_with("__memmove_") {
            made[COPIED_BYTES] += stores * STORE_BYTES;
        }
    }

    /// Adds counts to the crate of a function, or to those of its callers.
    fn charge(&self, name: &str, counts: Counts, depth: u32, by_crate: &mut BTreeMap<String, Counts>) {
        let callers = &self.0[name].callers;
        let calls: f64 = callers.values().sum();
        if counts == Counts::default() || crate_of(name) == LOCKSTEP {
            return;
        }
        if depth == 0 || calls == 0.0 || !["std", "libc", "rustix"].contains(&crate_of(name)) {
            return *by_crate.entry(crate_of(name).to_owned()).or_default() += counts;
        }
        for (caller, share) in callers {
            self.charge(caller, counts * (share / calls), depth - 1, by_crate);
        }
    }
}

fn crate_of(function: &str) -> &str {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut crates = function
        .split(|letter| !is_word(letter) && letter != ':')
        .filter_map(|path| path.split_once("::"))
        .filter(|(name, _)| !name.is_empty());
    let own = crates.clone().find_map(|(name, _)| name.strip_prefix("gemel_"));
    match own.or_else(|| crates.find(|(name, _)| !STANDARD.contains(name)).map(|(name, _)| name)) {
        Some("__rustc") => "mimalloc",
        Some(name) => name,
        None if function.contains("::") => "std",
        None if function.starts_with("mi_") || function.starts_with("_mi_") => "mimalloc",
        None if function.starts_with("ring_core") => "ring",
        None if REPLACED.contains(&function) => LOCKSTEP,
        None => "libc",
    }
}

const STANDARD: &[&str] = &["core", "alloc", "std", "hashbrown"];
/// The crate of the counting program, and the functions of libc that it replaces or that only it calls.
const LOCKSTEP: &str = "cost";
const REPLACED: &[&str] = &["clock_gettime", "epoll_wait", "epoll_pwait", "poll", "ppoll", "syscall"];
/// glibc copies with AVX2 under valgrind. Short copies are rounded up.
const STORE_BYTES: f64 = 32.0;
const MAX_DEPTH: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "\
desc: Trigger: Client Request: 3 data
events: Ir Dr Dw I1mr D1mr D1mw ILmr DLmr DLmw
fn=(1) gemel_map::lookup
10 100 0 0 0 0 0 1 2
cfn=(2) alloc::raw_vec::finish_grow
calls=3 5
+1 900
cfn=(3) __memcpy_avx_unaligned_erms
calls=1 5
* 70 4 4
fn=(4) core::ptr::drop_in_place<gemel_store::Plan>
7 20
cfn=(2)
calls=1 5
-2 300
fn=(2)
5 40
cfn=(5) __rustc::__rust_alloc
calls=4 1
* 8
fn=(6) epoll_wait
1 5000
";

    #[test]
    fn calls_are_charged_to_the_callers_outside_the_standard_library() {
        let dump = Dump::parse(TEXT).unwrap();
        assert_eq!((dump.period, dump.thread.as_str()), (3, "data"));
        assert_eq!(dump.by_crate["map"], Counts([100.0, 3.0, 3.0, 0.0, 128.0]));
        assert_eq!(dump.by_crate["store"], Counts([20.0, 0.0, 1.0, 0.0, 0.0]));
        assert_eq!(dump.by_crate["std"], Counts([40.0, 0.0, 0.0, 0.0, 0.0]));
        assert!(!dump.by_crate.contains_key(LOCKSTEP));
    }

    #[test]
    fn a_generic_function_belongs_to_the_crate_that_it_is_about() {
        assert_eq!(crate_of("<futures_util::Map<F> as core::future::Future>::poll"), "futures_util");
        assert_eq!(crate_of("<alloc::vec::Vec<T> as gemel_base::codec::Put>::put"), "base");
        assert_eq!(crate_of("core::ptr::drop_in_place<bytes::Bytes>"), "bytes");
        assert_eq!(crate_of("<std::time::Instant>::elapsed"), "std");
        assert_eq!(crate_of("_mi_page_free"), "mimalloc");
    }
}
