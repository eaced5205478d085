//! Finds the commit that is being built. `GEMEL_COMMIT` names it for sources without their repository.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=GEMEL_COMMIT");
    let commit = std::env::var("GEMEL_COMMIT").ok().filter(|given| !given.is_empty()).or_else(checked_out);
    println!("cargo:rustc-env=COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn checked_out() -> Option<String> {
    // Unpacked sources may lie inside another repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for name in ["HEAD", "logs/HEAD", &git(&["rev-parse", "--symbolic-full-name", "HEAD"])?] {
        // Cargo takes a missing file as changed.
        if let Some(file) = git(&["rev-parse", "--git-path", name]).filter(|file| Path::new(file).exists()) {
            println!("cargo:rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
