"""Turns a release into facts: lines of Rust that compile only while the library keeps a released shape.

The macros in the lines are defined in `crates/compat/library/shapes/macros.rs`. Hidden items give no facts.
A type without a path gives only those that a program can observe on a value of it.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from string import ascii_lowercase

from library import TYPE_KINDS, Export, Item, Json, Library
from names import Names
from syntax import ELIDED, Printer, angled, declared

# Predicates that every use of a path needs, but that its declaration does not state.
UNSTATED = {
    "daemon::data::volumes::Unit": ("P: gemel::daemon::data::pool::Pool",),
    "mirror::Resync": ("S: gemel::store::interface::SnapshotStore",),
}

# A value for each `impl Trait` that a required method returns.
VALUES = {
    "impl Future": "async { any() }",
    "impl Iterator": "std::iter::empty()",
    "Result<impl Future": "Ok(async { any() })",
}


@dataclass(frozen=True, order=True)
class Fact:
    #: What the fact is about, as `exceptions.txt` names it.
    subject: str
    line: str
    #: A trait that replaces `BOUNDS` in the line. Facts that differ only in this can share a line.
    bound: str = ""


@dataclass(frozen=True)
class Scope:
    """The generic parameters and `where` predicates around an item."""

    printer: Printer
    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def within(self, generics: Json) -> "Scope":
        parameters = (*self.parameters, *self.printer.parameters(generics))
        return Scope(self.printer, parameters, (*self.predicates, *self.printer.predicates(generics)))

    def adding(self, *parameters: str) -> "Scope":
        return replace(self, parameters=(*self.parameters, *parameters))

    def generics(self) -> str:
        return ", ".join(sorted(self.parameters, key=lambda parameter: not parameter.startswith("'")))

    def where(self) -> str:
        return f" where {', '.join(self.predicates)}" if self.predicates else ""

    def line(self, macro: str, text: str) -> str:
        return f"{macro}!([{self.generics()}] {text}{self.where()});"


class Facts:
    def __init__(self, library: Library, names: Names) -> None:
        self._library = library
        self._names = names
        #: The types that the facts so far mention.
        self._reached: set[Item] = set()

    def collect(self) -> set[Fact]:
        exports = [export for export in self._library.exports if not export.is_hidden]
        facts = {fact for export in exports for fact in self._export(export)}
        items = [item for crate in self._library.crates.values() for item in crate.items.values()]
        impls = [item for item in items if item.kind == "impl" and item.inner["trait"]]
        described: set[Item] = set()
        while pending := self._reached - described:
            described |= pending
            for item in pending:
                facts.update(self._trait(item) if item.kind == "trait" else self._type(item))
            if self._reached == described:
                facts.update(fact for block in impls for fact in self._trait_impl(block))
        return facts

    def _name(self, item: Item | str) -> str:
        if isinstance(item, Item):
            self._reached.add(item)
        return self._names.of(item)

    def _scope(self, item: Item, this: str = "Self") -> Scope:
        return Scope(Printer(self._library, item.crate, self._name, {"Self": this}))

    def _export(self, export: Export) -> Iterator[Fact]:
        item, path = export.item, f"gemel::{export.path}"
        scope = self._scope(item)
        if item.kind == "function":
            yield Fact(export.path, _call(scope, item, path))
        elif item.kind in ("constant", "static"):
            macro = "constant" if item.kind == "constant" else "global"
            yield Fact(export.path, scope.line(macro, f"{path}, {scope.printer.type(item.inner['type'])}"))
        elif item.kind in (*TYPE_KINDS, "type_alias"):
            yield from (Fact(export.path, line) for line in self._type_path(export))
        else:
            yield Fact(export.path, f"use {path}{'::{self as _}' if item.kind == 'module' else ' as _'};")

    def _type_path(self, export: Export) -> Iterator[str]:
        """The path names the same type as the others. It is no alias where an alias can do less."""
        item, path = export.item, f"gemel::{export.path}"
        scope, arguments = self._scope(item).within(item.inner["generics"]), _arguments(item)
        scope = replace(scope, predicates=scope.predicates + UNSTATED.get(export.path, ()))
        is_alias = item.kind == "type_alias"
        this = scope.printer.type(item.inner["type"]) if is_alias else self._name(item) + arguments
        if self._names.main_path(item) != export.path:
            if item.kind == "trait":
                yield scope.adding(f"This: {this}").line("implements", f"This: [{path}{arguments}]")
            else:
                yield scope.line("same", f"{path}{arguments} = {this}")
        if item.kind == "enum":
            yield f"variants!({path});"
        elif item.kind == "struct" and _is_closed(item, item.fields()):
            if item.inner["kind"] == "unit":
                yield scope.line("constant", f"{path}, {this}")
            elif "tuple" in item.inner["kind"]:
                inputs = _inputs([scope.printer.type(field.inner) for field in item.fields()])
                yield scope.line("function", f"[const] {path}, ({inputs}) -> {this}")
        required = [one["name"] for one in declared(item.inner["generics"]) if not _has_default(one)]
        if angled(required) != arguments:
            kept = tuple(text for text in scope.parameters if text.partition(":")[0] in required)
            yield replace(scope, parameters=kept).line("exists", path + angled(required))

    def _type(self, item: Item) -> Iterator[Fact]:
        name, is_exported = self._name(item), self._names.is_exported(item)
        subject, this = self._names.main_path(item) or name, name + _arguments(item)
        scope = self._scope(item, this).within(item.inner["generics"])
        if item.kind == "struct":
            fields = _fields(scope.printer, [field for field in item.fields() if field.is_promised])
            if is_exported and _is_closed(item, item.fields()):
                yield Fact(subject, scope.line("structure", f"{this} {{ {fields} }}"))
            elif fields:
                yield Fact(subject, scope.line("fields", f"{this} {{ {fields} }}"))
        elif is_exported:
            variants = item.children(item.inner["variants"])
            text = ", ".join(_variant(scope.printer, variant) for variant in variants if variant.is_promised)
            rest = "" if _is_closed(item, variants) else " [_]"
            yield Fact(subject, scope.line("enumeration", f"{name}: {this} {{ {text} }}{rest}"))
        for block in item.impls():
            for member in block.children(block.inner["items"]):
                if member.is_promised and not block.is_hidden and (is_exported or _has_receiver(member)):
                    this = self._scope(block).printer.type(block.inner["for"])
                    scope = self._scope(block, this).within(block.inner["generics"])
                    yield Fact(f"{subject}::{member.name}", _member(scope, member, this))

    def _trait(self, item: Item) -> Iterator[Fact]:
        """What the users of a trait rely on, and then its implementers."""
        subject, trait = self._names.main_path(item) or self._name(item), self._name(item) + _arguments(item)
        outer = self._scope(item, "This").within(item.inner["generics"])
        scope, members = outer.adding(f"This: {trait}"), item.members()
        for bound in item.inner["bounds"]:
            yield _implements(subject, scope, "This", scope.printer.bounds([bound]))
        for member in (member for member in members if member.is_promised):
            if member.kind != "assoc_type":
                yield Fact(f"{subject}::{member.name}", _member(scope, member, f"This as {trait}"))
            for bound in member.inner.get("bounds", []):
                text = scope.printer.bounds([bound])
                yield _implements(f"{subject}::{member.name}", scope, f"This::{member.name}", text)
        if not self._names.is_exported(item):
            return
        if item.inner["is_dyn_compatible"] and all(member.kind != "assoc_type" for member in members):
            yield Fact(f"dyn {subject}", outer.line("exists", f"dyn {trait}"))
        inner = self._scope(item)
        body = " ".join(filter(None, (_definition(inner, member) for member in members)))
        supertraits = f"Self: {inner.printer.bounds(item.inner['bounds']) or 'Sized'}"
        scope = replace(scope, predicates=(*scope.predicates, supertraits))
        yield Fact(f"impl {subject}", scope.line("implementable", f"{trait} {{ {body} }}"))

    def _trait_impl(self, block: Item) -> Iterator[Fact]:
        """An impl counts if a program can reach every type in its header."""
        impl = block.inner
        header = Facts(self._library, self._names)
        this = header._scope(block).printer.type(impl["for"])
        scope = header._scope(block, this).within(impl["generics"])
        trait = scope.printer.path(impl["trait"])
        if block.is_hidden or not header._reached or not header._reached <= self._reached:
            return
        printer = self._scope(block, this).printer
        types = [member for member in block.children(impl["items"]) if member.kind == "assoc_type"]
        bound = printer.path(
            impl["trait"], [f"{one.name} = {printer.type(one.inner['type'])}" for one in types]
        )
        if "for<" not in bound and re.search(r"'_|&(?!')", this + trait):
            scope = scope.adding("'any")
            this, bound = (
                re.sub(r"&(?!')", "&'any ", text).replace(ELIDED, "'any") for text in (this, bound)
            )
        path = impl["for"].get("resolved_path")
        owner = self._library.find(block.crate, path["id"]) if path else None
        if owner and impl["is_synthetic"]:
            # rustdoc leaves the type's own bounds out of an auto trait's impl.
            scope = replace(scope, parameters=()).within(owner.inner["generics"])
        yield _implements((owner and self._names.main_path(owner)) or this, scope, this, bound)


def _implements(subject: str, scope: Scope, this: str, bound: str) -> Fact:
    return Fact(subject, scope.line("implements", f"{this}: [BOUNDS]"), bound)


def _member(scope: Scope, member: Item, owner: str) -> str:
    path = f"{owner}::{member.name}" if re.fullmatch(r"[\w:]+", owner) else f"<{owner}>::{member.name}"
    if member.kind == "function":
        return _call(scope, member, path)
    return scope.line("constant", f"{path}, {scope.printer.type(member.inner['type'])}")


def _call(scope: Scope, function: Item, path: str) -> str:
    signature, generics, header = (function.inner[part] for part in ("sig", "generics", "header"))
    scope = scope.within(generics)
    inputs = [scope.printer.type(node) for _, node in signature["inputs"]]
    output = scope.printer.type(signature["output"])
    # The check is a free function, so it must spell out that a result borrows from `self`.
    if _has_receiver(function) and re.match(r"(Pin<)?&(?!')", inputs[0]):
        borrowed = scope.printer.bind(ELIDED, "'this").type(signature["output"])
        if borrowed != output:
            scope, output, inputs[0] = scope.adding("'this"), borrowed, inputs[0].replace("&", "&'this ", 1)
    # With the `mutants` feature, which the checks enable, `is` has never been `const`.
    is_const = header["is_const"] and not path.endswith("::mutant::is")
    qualifier = "async" if header["is_async"] else "unsafe" if header["is_unsafe"] else "const" * is_const
    path += angled((one["name"] for one in declared(generics) if "lifetime" not in one["kind"]), "::")
    return scope.line("function", f"[{qualifier}] {path}, ({_inputs(inputs)}) -> {output}")


def _definition(scope: Scope, member: Item) -> str | None:
    """What an implementation of a trait has for this member, if the member is required."""
    if member.kind == "assoc_type":
        return f"type {member.name} = This::{member.name};"
    if member.kind == "assoc_const":
        text = f"const {member.name}: {scope.printer.type(member.inner['type'])} = This::{member.name};"
        return None if member.inner["value"] else text
    if member.inner["has_body"]:
        return None
    scope, signature = scope.within(member.inner["generics"]), member.inner["sig"]
    inputs = [
        f"{name if name == 'self' else '_'}: {scope.printer.type(node)}" for name, node in signature["inputs"]
    ]
    output = scope.printer.type(signature["output"])
    output = output.replace("use<Self", "use<'any, This")
    body = next((value for start, value in VALUES.items() if output.startswith(start)), "any()")
    head = f"{'async ' * member.inner['header']['is_async']}fn {member.name}{angled([scope.generics()])}"
    return f"{head}({', '.join(inputs)}) -> {output}{scope.where()} {{ {body} }}"


def _variant(printer: Printer, variant: Item) -> str:
    if "tuple" in variant.inner["kind"]:
        return f"{variant.name}({', '.join(printer.type(field.inner) for field in variant.fields())})"
    if "struct" in variant.inner["kind"]:
        return f"{variant.name} {{ {_fields(printer, variant.fields())} }}"
    discriminant = variant.inner["discriminant"]
    return f"{variant.name} = {discriminant['value']}" if discriminant else variant.name


def _fields(printer: Printer, fields: list[Item]) -> str:
    return ", ".join(f"{'r#' * (one.name == 'type')}{one.name}: {printer.type(one.inner)}" for one in fields)


def _inputs(types: list[str]) -> str:
    return ", ".join(f"{ascii_lowercase[index]}: {text}" for index, text in enumerate(types))


def _arguments(item: Item) -> str:
    return angled(parameter["name"] for parameter in declared(item.inner["generics"]))


def _has_default(parameter: Json) -> bool:
    return any(kind.get("default") for kind in parameter["kind"].values())


def _has_receiver(member: Item) -> bool:
    return member.kind == "function" and any(name == "self" for name, _ in member.inner["sig"]["inputs"])


def _is_closed(item: Item, members: list[Item]) -> bool:
    """Whether a program may list all fields or variants."""
    return item.is_exhaustive and all(member.is_promised for member in members)
