"""Prints what is linked into the programs on this platform, as CycloneDX 1.5.

One commit always gives the same document. With --validate, it is checked against the schema.
"""

import json
import os
import re
import subprocess
import sys
import time
import tomllib
import uuid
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


def crates(product: str) -> tuple[list[dict[str, Any]], dict[str, set[str]]]:
    """The crates of others, and what depends on what. The workspace's own crates count as the product."""
    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(own["name"], own["version"]): own["checksum"] for own in locked if "checksum" in own}
    command = [
        "cargo",
        "tree",
        "--locked",
        "--edges=normal,no-proc-macro",
        "--prefix=depth",
        "--format={p}|{l}|",
    ]
    command += [f"--package={program}" for program in PROGRAMS]
    linked: dict[str, dict[str, Any]] = {}
    graph: dict[str, set[str]] = {}
    parents = [product]
    tree = subprocess.check_output(command, text=True)
    for depth, name, version, folder, licence in re.findall(
        r"^(\d+)(\S+) v([^ |]+)(.*)\|(.*)\|", tree, re.MULTILINE
    ):
        own = component("cargo", name, version, licence)
        reference = product if folder else own["bom-ref"]
        graph.setdefault(reference, set())
        parents[int(depth) + 1 :] = [reference]
        if not folder:
            linked[reference] = {**own, "hashes": [{"alg": "SHA-256", "content": checksums[name, version]}]}
            graph[parents[-2]].add(reference)
    return [linked[reference] for reference in sorted(linked)], graph


def timestamp() -> str:
    seconds = os.environ.get("SOURCE_DATE_EPOCH") or subprocess.getoutput("git log -1 --format=%ct")
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(seconds) if seconds.isdigit() else None))


def validate(text: str) -> None:
    from cyclonedx.schema import SchemaVersion
    from cyclonedx.validation.json import JsonStrictValidator

    if error := JsonStrictValidator(SchemaVersion.V1_5).validate_str(text):
        sys.exit(str(error))


def main() -> None:
    own = tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["package"]
    compiler = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    others = [
        component("generic", "rust-std", compiler, "MIT OR Apache-2.0"),
        component("npm", "uplot", re.findall(r"\(v([\d.]+)\)", UPLOT.read_text())[0], "MIT"),
    ]
    product = {**component("generic", "gemel", own["version"], own["license"]), "type": "application"}
    linked, graph = crates(product["bom-ref"])
    for other in others:
        graph[product["bom-ref"]].add(other["bom-ref"])
        graph[other["bom-ref"]] = set()
    contents = {
        "metadata": {"timestamp": timestamp(), "component": product},
        "components": linked + others,
        "dependencies": [{"ref": name, "dependsOn": sorted(graph[name])} for name in sorted(graph)],
    }
    head = {
        "$schema": "http://cyclonedx.org/schema/bom-1.5.schema.json",
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "serialNumber": uuid.uuid5(uuid.NAMESPACE_URL, json.dumps(contents)).urn,
        "version": 1,
    }
    text = json.dumps({**head, **contents}, indent=1)
    if "--validate" in sys.argv:
        validate(text)
    print(text)


if __name__ == "__main__":
    main()
