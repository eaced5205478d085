"""Runs cargo, for rustdoc's JSON and for the errors in the check. Everything is built in target/."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from library import Json, Library, pruned

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / "target"
CACHE = TARGET / "shapes"

# test-support names every outside dependency. With it and with this tree's lock file and profile, a release
# uses the dependencies that are already built.
MANIFEST = """
[package]
name = "release"
edition = "2024"
[lib]
path = "lib.rs"
[workspace]
[dependencies]
gemel = {{ path = "../source", features = ["memory-pool"] }}
gemel-test-support = {{ path = "{root}/crates/testing/test-support" }}
{profile}
"""


def release(revision: str) -> Library:
    """Reads a release. Its JSON is built only once."""
    folder = CACHE / "json" / revision
    if not folder.exists():
        work = CACHE / revision
        shutil.rmtree(work, ignore_errors=True)
        source, user = work / "source", work / "user"
        source.mkdir(parents=True)
        archive = subprocess.check_output(["git", "archive", revision], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=source, check=True)
        # Another version keeps its packages apart from this tree's.
        manifest, version = source / "Cargo.toml", f"0.0.0-r{revision}"
        manifest.write_text(re.sub(r'(?m)^version = ".*"$', f'version = "{version}"', manifest.read_text()))
        tables = re.findall(r"(?ms)^\[profile\.dev.*?\n\n", (ROOT / "Cargo.toml").read_text())
        profile = re.sub(r"(?m)^gemel.*\n", "", "".join(tables))
        user.mkdir()
        (user / "lib.rs").touch()
        (user / "Cargo.toml").write_text(MANIFEST.format(root=ROOT, profile=profile))
        shutil.copy(ROOT / "Cargo.lock", user)
        _document(user, [], folder)
        shutil.rmtree(work)
    return Library(folder)


def present() -> Library:
    """Reads this tree."""
    folder = CACHE / "json" / "present"
    # The check is compiled with the same features.
    features = "--features=gemel/memory-pool,gemel-test-support/mutants"
    _document(ROOT, ["--locked", "--package=gemel-test-support", features], folder)
    return Library(folder)


def failing_lines(file: Path) -> set[int]:
    """Compiles the check with its exceptions, and returns the numbers of the lines of `file` with errors."""
    command = "cargo rustc --locked --profile=check --package=gemel-library --example=shapes"
    options = ["--features=shapes,memory-pool", "--message-format=json", "--", "--cfg=exceptions"]
    result = subprocess.run([*command.split(), *options], cwd=ROOT, capture_output=True, check=False)
    messages = [json.loads(line).get("message") for line in result.stdout.splitlines()]
    errors = [message for message in messages if message and message["level"] == "error"]
    spans = [
        site for error in errors for span in error["spans"] if span["is_primary"] for site in _sites(span)
    ]
    return {span["line_start"] for span in spans if ROOT / span["file_name"] == file}


def _sites(span: Json) -> Iterator[Json]:
    """A place in the source, and the calls of the macros that produced it."""
    yield span
    if span["expansion"]:
        yield from _sites(span["expansion"]["span"])


def _document(workspace: Path, options: list[str], folder: Path) -> None:
    """Fills `folder` with the JSON of `gemel` and of the project's crates below it."""
    command = ["cargo", "tree", "--package=gemel", "--edges=normal", "--prefix=none"]
    tree = subprocess.check_output(command, cwd=workspace, text=True)
    packages = dict(re.findall(r"(?m)^(gemel\S*) v(\S+)", tree))
    outputs = [TARGET / "doc" / name.replace("-", "_") for name in packages]
    for output in outputs:
        # cargo would take the HTML as a sign that the JSON is there.
        shutil.rmtree(output, ignore_errors=True)
    flags = (
        "-Zunstable-options --output-format=json --document-private-items --document-hidden-items -Awarnings"
    )
    environment = os.environ | {"RUSTDOC": str(Path(__file__).with_name("rustdoc.sh")), "RUSTDOCFLAGS": flags}
    selection = [f"--package={name}@{version}" for name, version in packages.items()]
    command = ["cargo", "doc", "--lib", "--no-deps", f"--target-dir={TARGET}", *selection, *options]
    subprocess.run(command, cwd=workspace, env=environment, check=True)
    texts = {f"{output.name}.json": pruned(output.with_suffix(".json").read_text()) for output in outputs}
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    for name, text in texts.items():
        (folder / name).write_text(text)
