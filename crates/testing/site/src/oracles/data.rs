//! Rule 1, data: every volume, snapshot, recovery point, export and replica reads as the model says, or gives an error.
//! Each node's copy does so by itself.

use super::{Step, Violation};
use crate::contents::{Contents, PAGE, describe};

/// Checks what was read without an error, from the start of `what`.
pub fn check_read(what: &str, expected: &Contents, size_bytes: u64, data: &[u8]) -> Result<(), Violation> {
    if (data.len() as u64) < size_bytes {
        return Err(Violation::new("data/short", format!("{what} has {} of {size_bytes} bytes", data.len())));
    }
    expected.first_difference(data).map_or(Ok(()), |page| {
        let found = describe(&data[(page * PAGE) as usize..]);
        Err(Violation::new("data/wrong-page", format!("{what} has {found} at page {page}")))
    })
}

/// Checks that the volumes of a group all read as before its rollback, or all as after it.
pub fn check_group(read: &[(&str, &[Contents; 2], Vec<u8>)]) -> Result<(), Violation> {
    let differs =
        |state: usize| read.iter().find(|(_, states, data)| states[state].first_difference(data).is_some());
    differs(0).zip(differs(1)).map_or(Ok(()), |((changed, ..), (kept, ..))| {
        Err(Violation::new(
            "data/half-rolled-back",
            format!("{changed} has changed, but {kept} is not rolled back"),
        ))
    })
}

/// A copy that was cut short is an error (snapshots.md, Export and import).
pub fn check(step: &Step) -> Vec<Violation> {
    let signature = match (step.act.input(), step.act.output_limit()) {
        (Some(_), _) => "data/truncated-import-succeeds",
        (_, Some(_)) => "data/truncated-export-succeeds",
        _ => return vec![],
    };
    Vec::from_iter(step.is_accepted().then(|| Violation::new(signature, step.act)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contents::{Pattern, Write};
    use crate::oracles::synthetic::{judge, signatures};
    use crate::view::View;

    #[test]
    fn stale_torn_and_short_reads_are_found() {
        let write = |number, is_acknowledged| Write {
            pages: 0..2,
            pattern: Pattern::Sealed,
            number,
            is_acknowledged,
        };
        let found =
            |expected: &Contents, data: &[u8]| signatures(check_read("db", expected, 8192, data).err());
        let (first, second) = (write(1, true).data(), write(2, true).data());
        let torn = [&first[..4096], &second[4096..]].concat();
        let old = Contents::blank().with(&write(1, true));
        let new = old.clone().with(&write(2, true));
        assert_eq!(found(&new, &second), "");
        assert_eq!(found(&new, &first), "data/wrong-page");
        assert_eq!(found(&new, &second[..4096]), "data/short");
        assert_eq!(found(&new.clone().cut_at(4096), &second), "data/wrong-page");
        assert_eq!(found(&new.or(&old), &torn), "data/wrong-page");
        assert_eq!(found(&old.with(&write(2, false)), &torn), "");
    }

    #[test]
    fn a_group_that_is_half_rolled_back_is_found() {
        let write =
            |number: u32| Write { pages: 0..1, pattern: Pattern::Text, number, is_acknowledged: true };
        let states = [2, 1].map(|number| Contents::blank().with(&write(number)));
        for (db, log, expected) in [(1, 1, ""), (2, 2, ""), (1, 2, "data/half-rolled-back")] {
            let read = [("db", &states, write(db).data()), ("log", &states, write(log).data())];
            assert_eq!(signatures(check_group(&read).err()), expected);
        }
    }

    #[test]
    fn a_truncated_copy_that_succeeds_is_found() {
        let found = |line| judge(check, line, &View::default(), &View::default());
        assert_eq!(found("gemel volume export db - >100"), "data/truncated-export-succeeds");
        assert_eq!(found("gemel volume import - db <full.raw:64K"), "data/truncated-import-succeeds");
        assert_eq!(found("gemel volume import full.raw db"), "");
    }
}
