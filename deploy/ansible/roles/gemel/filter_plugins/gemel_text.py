"""Finds what YAML has converted, but a module would get as a string all the same: keys, and dates."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import date
from typing import Any


def converted(value: Any, path: str) -> list[str]:
    """The paths of the dates, and of the keys that are not strings."""
    if isinstance(value, list):
        return [found for item in value for found in converted(item, path)]
    if not isinstance(value, Mapping):
        return [path] if isinstance(value, date) else []
    keys = [f"{path}.{key}" for key in value if not isinstance(key, str)]
    return keys + [found for key, inner in value.items() for found in converted(inner, f"{path}.{key}")]


class FilterModule:
    def filters(self) -> dict[str, Callable[[Any, str], list[str]]]:
        return {"gemel_converted": converted}
