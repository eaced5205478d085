#!/usr/bin/python
"""Sets keys in a node's gemeld.toml, also in sections that it has already. All other lines stay."""

from __future__ import annotations

import json
import re
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

Key = tuple[str, ...]


def flattened(table: dict[str, Any], section: Key = ()) -> dict[Key, Any]:
    settings: dict[Key, Any] = {}
    for name, value in table.items():
        key = (*section, *str(name).split("."))
        settings.update(flattened(value, key) if isinstance(value, dict) else {key: value})
    return settings


def edits(lines: list[str], key: Key, value: Any) -> Iterator[list[str]]:
    """The ways to replace a key, whose value may have several lines, and then those to add it."""
    line = f"{key[-1]} = {json.dumps(value, ensure_ascii=False)}\n"
    for first, text in enumerate(lines):
        if re.match(rf"\s*{re.escape(key[-1])}\s*=", text):
            yield from ([*lines[:first], line, *lines[end:]] for end in range(first + 1, len(lines) + 1))
    for start in [0, *(index + 1 for index, text in enumerate(lines) if text.lstrip().startswith("["))]:
        yield [*lines[:start], line, *lines[start:]]
    yield [*lines, f"\n[{'.'.join(key[:-1])}]\n", line]


def with_setting(text: str, key: Key, value: Any) -> str:
    """Takes the first edit that changes nothing else."""
    present = flattened(tomllib.loads(text))
    if key in present and present[key] == value:
        return text
    for lines in edits([line + "\n" for line in text.removesuffix("\n").split("\n")], key, value):
        with suppress(tomllib.TOMLDecodeError):
            if flattened(tomllib.loads("".join(lines))) == {**present, key: value}:
                return "".join(lines)
    raise ValueError(f"cannot set {'.'.join(key)} to {value!r}")


def further_sections(text: str) -> list[str]:
    return re.findall("# BEGIN ANSIBLE MANAGED BLOCK.*# END ANSIBLE MANAGED BLOCK", text, re.DOTALL)


def main() -> None:
    types = {"path": "path", "settings": "dict", "validate": "bool"}
    arguments = {name: {"type": kind, "required": True} for name, kind in types.items()}
    module = AnsibleModule(argument_spec=arguments, supports_check_mode=True)
    path = Path(module.params["path"])
    contents = path.read_bytes()
    try:
        before = after = contents.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        module.fail_json(msg=f"{path}: line {line} is not UTF-8 text: save it as UTF-8")
    mark = contents.removesuffix(before.encode())
    try:
        for key, value in flattened(module.params["settings"]).items():
            after = with_setting(after, key, value)
    except ValueError as error:
        module.fail_json(msg=f"{path}: {error}")
    if further_sections(before) != further_sections(after):
        module.fail_json(msg="a section belongs either in gemel_configuration or in gemel_settings")
    if after != before:
        with tempfile.NamedTemporaryFile(dir=path.parent, delete=False) as file:
            module.add_cleanup_file(file.name)
            file.write(mark + after.encode())
        if module.params["validate"]:
            module.run_command(["gemeld", "--config", file.name, "check-config"], check_rc=True)
        if not module.check_mode:
            module.atomic_move(file.name, str(path))
    module.exit_json(changed=after != before, diff={"before": before, "after": after})


if __name__ == "__main__":
    main()
