"""Prints rustdoc's types, bounds and generics as Rust. The project's type aliases are expanded."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from library import Crate, Item, Json, Library


def angled(parts: Iterable[str], prefix: str = "") -> str:
    text = ", ".join(parts)
    return f"{prefix}<{text}>" if text else ""


def declared(generics: Json) -> list[Json]:
    """The generic parameters, without those that stand for an `impl Trait` argument."""
    return [one for one in generics["params"] if not one["kind"].get("type", {}).get("is_synthetic")]


@dataclass(frozen=True)
class Printer:
    library: Library
    crate: Crate
    #: Names an item of the project, or an outside item given by its path.
    name: Callable[[Item | str], str]
    #: Replacements for `Self`, generic parameters and lifetimes. `'_` is the elided lifetime.
    bindings: dict[str, str] = field(default_factory=dict)

    def bind(self, name: str, text: str) -> "Printer":
        return replace(self, bindings=self.bindings | {name: text})

    def bound_to(self, name: str) -> str:
        return self.bindings.get(name, name)

    def type(self, node: Json) -> str:
        match node:
            case None:
                return "()"
            case {"primitive": str(name)}:
                return "!" if name == "never" else name
            case {"generic": name}:
                return self.bound_to(name)
            case {"resolved_path": path}:
                return self.path(path)
            case {"tuple": parts}:
                return f"({', '.join(map(self.type, parts))}{',' * (len(parts) == 1)})"
            case {"slice": element}:
                return f"[{self.type(element)}]"
            case {"array": {"type": element, "len": length}}:
                return f"[{self.type(element)}; {length}]"
            case {"borrowed_ref": {"lifetime": lifetime, "is_mutable": is_mutable, "type": target}}:
                lifetime = f"{self.bound_to(lifetime or ELIDED)} ".removeprefix(f"{ELIDED} ")
                return f"&{lifetime}{'mut ' * is_mutable}{self._operand(target)}"
            case {"raw_pointer": {"is_mutable": is_mutable, "type": target}}:
                return f"*{'mut' if is_mutable else 'const'} {self._operand(target)}"
            case {"impl_trait": bounds}:
                return f"impl {self.bounds(bounds)}"
            case {"dyn_trait": {"traits": traits, "lifetime": lifetime}}:
                outlives = [self.bound_to(lifetime)] if lifetime else []
                return "dyn " + " + ".join([*map(self._trait, traits), *outlives])
            case {"function_pointer": {"sig": signature, "generic_params": lifetimes}}:
                inputs = [argument for _, argument in signature["inputs"]]
                return f"{_binder(lifetimes)}fn{self._callable(inputs, signature['output'])}"
            case {"qualified_path": {"name": name, "self_type": owner, "trait": trait}}:
                # rustdoc leaves the trait's name and arguments out where the source does.
                if trait and trait["path"]:
                    return f"<{self.type(owner)} as {self.path(trait)}>::{name}"
                return f"{self.type(owner)}::{name}"
        raise ValueError(f"unknown type: {node}")

    def path(self, path: Json, constraints: Iterable[str] = ()) -> str:
        item = self.library.find(self.crate, path["id"])
        name = item or self.crate.definition(path["id"])[1]
        arguments = []
        match path["args"]:
            case {"parenthesized": {"inputs": inputs, "output": output}}:
                return self.name(name) + self._callable(inputs, output)
            case {"angle_bracketed": {"args": given, "constraints": constrained}}:
                arguments = [self._argument(argument) for argument in given + constrained]
        if item and item.kind == "type_alias":
            aliased = replace(self, crate=item.crate, bindings={})
            for index, parameter in enumerate(declared(item.inner["generics"])):
                is_given = index < len(arguments)
                text = arguments[index] if is_given else aliased.type(parameter["kind"]["type"]["default"])
                aliased = aliased.bind(parameter["name"], text)
            return aliased.type(item.inner["type"])
        return self.name(name) + angled([*arguments, *constraints])

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self._bound, bounds))

    def parameters(self, generics: Json) -> list[str]:
        """Declares the generic parameters, without their defaults."""
        texts = []
        for parameter in declared(generics):
            name, kind = parameter["name"], parameter["kind"]
            if "const" in kind:
                name, bounds = f"const {name}", self.type(kind["const"]["type"])
            elif "type" in kind:
                bounds = self.bounds(kind["type"]["bounds"])
            else:
                bounds = " + ".join(kind["lifetime"]["outlives"])
            texts.append(f"{name}: {bounds}" if bounds else name)
        return texts

    def predicates(self, generics: Json) -> list[str]:
        texts = []
        for predicate in generics["where_predicates"]:
            match predicate:
                case {"bound_predicate": {"type": subject, "bounds": bounds, "generic_params": lifetimes}}:
                    texts.append(f"{_binder(lifetimes)}{self.type(subject)}: {self.bounds(bounds)}")
                case {"lifetime_predicate": {"lifetime": lifetime, "outlives": others}}:
                    texts.append(f"{lifetime}: {' + '.join(others)}")
                case _:
                    raise ValueError(f"unknown predicate: {predicate}")
        return texts

    def _bound(self, bound: Json) -> str:
        match bound:
            case {"trait_bound": trait}:
                return ("?" if trait["modifier"] == "maybe" else "") + self._trait(trait)
            case {"outlives": lifetime}:
                return self.bound_to(lifetime)
            case {"use": captured}:
                return f"use<{', '.join(self.bound_to(*one.values()) for one in captured)}>"
        raise ValueError(f"unknown bound: {bound}")

    def _argument(self, argument: Json) -> str:
        match argument:
            case {"lifetime": text} | {"const": {"expr": text}}:
                return self.bound_to(text)
            case {"type": node}:
                return self.type(node)
            case {"name": name, "binding": {"equality": {"type": node}}}:
                return f"{name} = {self.type(node)}"
            case {"name": name, "binding": {"constraint": bounds}}:
                return f"{name}: {self.bounds(bounds)}"
        raise ValueError(f"unknown argument: {argument}")

    def _trait(self, bound: Json) -> str:
        return _binder(bound["generic_params"]) + self.path(bound["trait"])

    def _callable(self, inputs: list[Json], output: Json) -> str:
        """A closure or function pointer has elided lifetimes of its own."""
        inner = self.bind(ELIDED, ELIDED)
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner._operand(output)}" if output else "")

    def _operand(self, node: Json) -> str:
        text = self.type(node)
        return f"({text})" if text.startswith(("dyn ", "impl ")) and " + " in text else text


def _binder(lifetimes: list[Json]) -> str:
    return f"for{angled(lifetime['name'] for lifetime in lifetimes)} " if lifetimes else ""


ELIDED = "'_"
