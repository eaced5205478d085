//! The files of the workspace, for tests that read sources and documents.

use std::fs;
use std::path::{Path, PathBuf};

/// A Rust file below the `src` folder of a package.
pub struct Source {
    /// The name of the package's folder, or `gemel` for the root package.
    pub package: String,
    /// The file's path below `src`.
    pub path: String,
    pub text: String,
}

impl Source {
    /// Package and path, as in `store/map/mod.rs`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.package, self.path)
    }

    /// The contents before the test module at the end.
    pub fn code(&self) -> &str {
        let inline = self.text.match_indices("\n#[cfg(test)]\n").map(|(place, _)| place).find(|place| {
            let declaration = self.text[*place..].lines().nth(2).unwrap_or_default();
            declaration.contains("mod ") && declaration.ends_with('{')
        });
        &self.text[..inline.unwrap_or(self.text.len())]
    }
}

/// The root of the workspace.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap()
}

/// Name and folder of every package: the root package, and those in the groups under `crates`.
pub fn packages() -> Vec<(String, PathBuf)> {
    let entries = |folder: PathBuf| fs::read_dir(folder).unwrap().map(Result::unwrap);
    let folders = entries(root().join("crates")).flat_map(|group| entries(group.path()));
    let mut packages: Vec<_> =
        folders.map(|entry| (entry.file_name().into_string().unwrap(), entry.path())).collect();
    packages.push(("gemel".to_owned(), root().to_owned()));
    packages.sort();
    packages
}

/// The sources of every package.
///
/// # Panics
/// If a package has none: a test that reads them would pass without seeing it.
pub fn all() -> Vec<Source> {
    let mut sources = Vec::new();
    for (package, folder) in packages() {
        let folder = folder.join("src");
        let files = files(&folder, "rs");
        assert!(!files.is_empty(), "{} has no sources", folder.display());
        sources.extend(files.iter().map(|file| Source {
            package: package.clone(),
            path: file.strip_prefix(&folder).unwrap().to_str().unwrap().to_owned(),
            text: fs::read_to_string(file).unwrap(),
        }));
    }
    sources
}

/// The files with this extension below a folder, sorted.
pub fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|found| found == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}
