"""One revision of the `gemel` library, read from the rustdoc JSON of all its crates.

rustdoc does not follow a re-export into another crate, so this module does.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any

TYPE_KINDS = ("struct", "enum", "trait")

# Traits that a program on stable Rust cannot usefully name.
IGNORED_TRAITS = ("Drop", "Freeze", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin")


def pruned(text: str) -> str:
    """The JSON of a crate without what is never read here, which is most of it."""
    document = json.loads(text)
    index = document["index"]
    for key, item in list(index.items()):
        if (impl := item["inner"].get("impl")) and impl["trait"]:
            is_ignored = impl["blanket_impl"] or impl["is_negative"] or _trait_name(impl) in IGNORED_TRAITS
            # A type without a path is local to a function.
            if is_ignored or not document["paths"].keys() >= {*_identifiers([impl["for"], impl["trait"]])}:
                del index[key]
            for member in map(str, impl["items"]):
                if member in index and "function" in index[member]["inner"]:
                    del index[member]
    kept = ("id", "name", "inner", "visibility", "attrs")
    index = {key: {name: item[name] for name in kept} for key, item in index.items()}
    paths = {key: document["paths"][key] for key in _identifiers(index) if key in document["paths"]}
    return json.dumps({"root": document["root"], "index": index, "paths": paths})


def _identifiers(node: Json) -> list[str]:
    return re.findall(r'"id": (\d+)', json.dumps(node))


def _trait_name(impl: Json) -> str:
    return str(impl["trait"]["path"]).rpartition("::")[2]


class Crate:
    """The JSON of one crate. Its identifiers mean nothing in another crate."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_text())
        self.paths: dict[str, Json] = document["paths"]
        self.items = {int(key): Item(self, value) for key, value in document["index"].items()}
        self.root = self.items[document["root"]]

    def definition(self, identifier: int) -> tuple[str, str]:
        """The kind of an item, and the path where it is defined."""
        entry = self.paths[str(identifier)]
        return entry["kind"], "::".join(entry["path"])


class Item:
    """A module, type, function, field or any other item."""

    def __init__(self, crate: Crate, item: Json) -> None:
        self.crate = crate
        self.identifier: int = item["id"]
        self.name: str = item["name"] or ""
        self.kind: str = next(iter(item["inner"]))
        self.inner: Json = item["inner"][self.kind]
        self.is_public: bool = item["visibility"] in ("public", "default")
        self.is_hidden = "doc(hidden)" in str(item["attrs"])
        self.is_exhaustive = "non_exhaustive" not in item["attrs"]
        self.is_promised = self.is_public and not self.is_hidden

    def children(self, identifiers: list[int]) -> list["Item"]:
        return [self.crate.items[one] for one in identifiers if one in self.crate.items]

    def fields(self) -> list["Item"]:
        """The fields of a struct or variant."""
        match self.inner["kind"]:
            case {"tuple": fields} | {"plain": {"fields": fields}} | {"struct": {"fields": fields}}:
                return self.children(fields)
        return []

    def impls(self) -> list["Item"]:
        """The inherent `impl` blocks of a type."""
        return [block for block in self.children(self.inner.get("impls", [])) if not block.inner["trait"]]

    def members(self) -> list["Item"]:
        """The public fields, variants and associated items of a type or trait."""
        members = self.fields() if self.kind == "struct" else self.children(self.inner.get("variants", []))
        for block in [self] if self.kind == "trait" else self.impls():
            members += block.children(block.inner["items"])
        return [member for member in members if member.is_public]


@dataclass(frozen=True)
class Export:
    """An item under one of its paths below `gemel::`."""

    path: str
    item: Item
    is_hidden: bool


class Library:
    """The exports of one revision, and the crates behind them."""

    def __init__(self, folder: Path) -> None:
        self.revision = folder.name
        self.crates = {file.stem: Crate(file) for file in sorted(folder.glob("*.json"))}
        self._definitions = {
            crate.definition(int(key)): crate.items[int(key)]
            for crate in self.crates.values()
            for key, entry in crate.paths.items()
            if entry["crate_id"] == 0 and int(key) in crate.items
        }
        exports = self._walk(self.crates["gemel"].root, "", is_hidden=False)
        self.exports = sorted(exports, key=lambda export: (export.path, export.item.kind))

    def find(self, crate: Crate, identifier: int) -> Item | None:
        """The item that `crate` refers to, or None if it is defined outside the project."""
        if str(identifier) not in crate.paths:
            return crate.items[identifier]
        kind, path = crate.definition(identifier)
        return self._definitions[kind, path] if path.startswith("gemel") else None

    def unaliased(self, item: Item) -> Item:
        """The type of which `item` is only another name, or else `item`."""
        if item.kind == "type_alias" and (path := item.inner["type"].get("resolved_path")):
            target = self.find(item.crate, path["id"])
            if target and len(target.inner["generics"]["params"]) == len(item.inner["generics"]["params"]):
                return self.unaliased(target)
        return item

    def public_names(self) -> set[str]:
        """Every path, and every member under each path of its type, hidden or not."""
        names = {export.path for export in self.exports}
        for export in self.exports:
            if (item := self.unaliased(export.item)).kind in TYPE_KINDS:
                names |= {f"{export.path}::{member.name}" for member in item.members()}
        return names

    def _walk(self, module: Item, prefix: str, *, is_hidden: bool) -> Iterator[Export]:
        for entry in self._entries(module):
            export = Export(prefix + entry.path, entry.item, is_hidden or entry.is_hidden)
            yield export
            if entry.item.kind == "module":
                yield from self._walk(entry.item, f"{export.path}::", is_hidden=export.is_hidden)

    def _entries(self, module: Item) -> list[Export]:
        """The public names of a module. An explicit name shadows one from a glob."""
        named: list[Export] = []
        globbed: list[Export] = []
        for child in module.children(module.inner["items"]):
            if not child.is_public or child.kind == "impl":
                continue
            if child.kind != "use":
                named.append(Export(child.name, child, child.is_hidden))
            elif not (target := self.find(module.crate, child.inner["id"])):
                named.append(Export(child.inner["name"], child, child.is_hidden))
            elif child.inner["is_glob"]:
                globbed += self._entries(target)
            else:
                named.append(Export(child.inner["name"], target, child.is_hidden or target.is_hidden))
        entries = globbed + named
        return list(
            {(entry.path, entry.item.kind in ("function", "macro")): entry for entry in entries}.values()
        )
