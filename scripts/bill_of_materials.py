"""Prints what is linked into the programs on this platform, as CycloneDX 1.5."""

import json
import re
import subprocess
import tomllib
from pathlib import Path
from typing import Any

PROGRAMS = ["gemel", "gemel-csi"]
UPLOT = Path("crates/management/console/assets/uplot/uPlot.iife.min.js")


def component(kind: str, name: str, version: str, licence: str) -> dict[str, Any]:
    purl = f"pkg:{kind}/{name}@{version.replace('+', '%2B')}"
    licences = [{"expression": re.sub(" ?/ ?", " OR ", licence)}]
    return {
        "type": "library",
        "bom-ref": purl,
        "purl": purl,
        "name": name,
        "version": version,
        "licenses": licences,
    }


def crates() -> list[dict[str, Any]]:
    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(own["name"], own["version"]): own["checksum"] for own in locked if "checksum" in own}
    command = [
        "cargo",
        "tree",
        "--locked",
        "--edges=normal,no-proc-macro",
        "--prefix=none",
        "--format={p}|{l}|",
    ]
    command += ["--prune=gemel-library", *(f"--package={program}" for program in PROGRAMS)]
    linked = set(
        re.findall(r"^(\S+) v(\S+)\|(.*)\|", subprocess.check_output(command, text=True), re.MULTILINE)
    )
    return [
        {
            **component("cargo", name, version, licence),
            "hashes": [{"alg": "SHA-256", "content": checksums[name, version]}],
        }
        for name, version, licence in sorted(linked)
    ]


def main() -> None:
    own = tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["package"]
    compiler = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    others = [
        component("generic", "rust-std", compiler, "MIT OR Apache-2.0"),
        component("npm", "uplot", re.findall(r"\(v([\d.]+)\)", UPLOT.read_text())[0], "MIT"),
    ]
    product = {**component("generic", "gemel", own["version"], own["license"]), "type": "application"}
    head = {"bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1, "metadata": {"component": product}}
    print(json.dumps({**head, "components": crates() + others}, indent=1))


if __name__ == "__main__":
    main()
