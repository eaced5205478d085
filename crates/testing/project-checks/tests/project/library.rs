//! Keeps the `gemel` library out of the project's own code. The compiler checks its shapes (docs/internals/library.md).

use std::collections::BTreeSet;
use std::fs;

use gemel_test_support::sources::{files, packages, root};

#[test]
fn only_the_library_and_its_tests_use_the_library() {
    let crates = packages().into_iter().filter(|(name, _)| name != "gemel" && name != "library");
    for folder in crates.map(|(_, folder)| folder).chain([root().join("fuzz")]) {
        let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
        let mut keys = manifest.lines().filter_map(|line| line.split([' ', '.']).next());
        let depends = manifest.contains("gemel-library") || keys.any(|key| key == "gemel");
        assert!(!depends, "{} depends on the library", folder.display());
    }
    // The root package's targets need no dependency for it.
    for file in ["src/bin", "tests", "benches"].iter().flat_map(|folder| files(&root().join(folder), "rs")) {
        let text = fs::read_to_string(&file).unwrap();
        let found = ["gemel::", "use gemel ", "gemel_library"].into_iter().find(|name| text.contains(name));
        assert_eq!(found, None, "{} uses the library: name the item's own crate", file.display());
    }
}

/// The check of the shapes is compiled against the library's crate, which the root package only re-exports.
#[test]
fn the_root_package_exports_exactly_the_released_modules() {
    let read = |file: &str| fs::read_to_string(root().join(file)).unwrap();
    let (shapes, source) = (read("crates/compat/library/shapes/released.rs"), read("src/lib.rs"));
    let released = shapes.lines().filter_map(|line| line.strip_prefix("use gemel::")?.split("::").next());
    let list = source.split_once("pub use gemel_library::{").unwrap().1.split_once('}').unwrap().0;
    let exported = list.split(',').map(str::trim).filter(|name| !name.is_empty());
    assert_eq!(BTreeSet::from_iter(exported), BTreeSet::from_iter(released));
}
