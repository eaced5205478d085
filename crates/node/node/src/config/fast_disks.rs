//! Validates `pool.fast_disks`. The check reads the file's text, so that a conflict with `pool.disks` also names its line.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;

/// What is wrong with `pool.fast_disks` in a configuration that is otherwise valid, if anything.
pub(super) fn conflict(text: &str) -> Option<String> {
    let Disks { disks, fast_disks } = toml::from_str::<File>(text).ok()?.pool;
    let at = |path: &Spanned<PathBuf>, problem: String| {
        let line = text.bytes().take(path.span().start).filter(|byte| *byte == b'\n').count() + 1;
        Some(format!("line {line}: pool.fast_disks {problem}"))
    };
    for (index, entry) in fast_disks.iter().enumerate() {
        let path = entry.get_ref();
        if fast_disks[..index].iter().any(|earlier| earlier.get_ref() == path) {
            return at(entry, format!("lists {} twice", path.display()));
        }
        if disks.contains(path) {
            return at(entry, format!("lists {}, which is also in pool.disks", path.display()));
        }
    }
    let first = fast_disks.first().filter(|_| !COUNT.contains(&fast_disks.len()))?;
    let (min, max, count) = (COUNT.start(), COUNT.end(), fast_disks.len());
    at(first, format!("must list {min} to {max} disks or none, but lists {count}"))
}

#[derive(Deserialize)]
struct File {
    pool: Disks,
}

#[derive(Deserialize)]
struct Disks {
    disks: Vec<PathBuf>,
    #[serde(default)]
    fast_disks: Vec<Spanned<PathBuf>>,
}

/// The number of disks in a fast tier. It holds the only copy of new writes, so it needs redundancy.
const COUNT: RangeInclusive<usize> = 2..=8;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{Config, PoolConfig};

    fn pool(fast_disks: &str) -> Result<PoolConfig, String> {
        let text = format!("node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\"]\n{fast_disks}\n");
        let config = Config::parse(Path::new("gemeld.toml"), &text);
        config.map(|config| config.pool).map_err(|error| error.to_string())
    }

    #[test]
    fn fast_disks_are_optional_and_follow_the_other_disks() {
        assert!(pool("").unwrap().fast_disks.is_empty());
        assert!(pool("fast_disks = []").unwrap().fast_disks.is_empty());
        let all = pool("fast_disks = ['/dev/f', '/dev/g']").unwrap().all_disks();
        assert_eq!(all, ["/dev/x", "/dev/f", "/dev/g"].map(Path::new));
    }

    #[test]
    fn an_error_names_the_line() {
        let nine: Vec<String> = (0..9).map(|number| format!("/dev/f{number}")).collect();
        assert!(pool(&format!("fast_disks = {:?}", &nine[..8])).is_ok());
        for (list, expected) in [
            ("['/dev/f']", "line 5: pool.fast_disks must list 2 to 8 disks or none, but lists 1"),
            (&format!("{nine:?}"), "line 5: pool.fast_disks must list 2 to 8 disks or none, but lists 9"),
            ("[\n'/dev/f',\n'/dev/f',\n]", "line 7: pool.fast_disks lists /dev/f twice"),
            (
                "[\n'/dev/x',\n'/dev/f',\n]",
                "line 6: pool.fast_disks lists /dev/x, which is also in pool.disks",
            ),
            ("'/dev/f'", "line 5"),
        ] {
            let error = pool(&format!("fast_disks = {list}")).unwrap_err();
            assert!(error.contains(expected), "{list}\n-> {error}");
        }
    }
}
