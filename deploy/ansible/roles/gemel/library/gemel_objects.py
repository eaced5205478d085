#!/usr/bin/python
"""Makes hosts, groups, volumes, access lists and policies as declared. Runs as root on a node.

Each object is read, edited and put back over the REST API. Objects and fields that are not declared stay.
"""

from __future__ import annotations

import hashlib
import json
import re
import secrets
import socket
import ssl
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import quote

from ansible.module_utils.basic import AnsibleModule

Fields = dict[str, Any]

# In the order of creation.
COLLECTIONS = {
    "hosts": "named-hosts",
    "host_groups": "host-groups",
    "volumes": "volumes",
    "policies": "policies",
}
# What can be declared. The API would ignore a field that only reports state.
SETTINGS = {
    "named-hosts": "initiators",
    "host-groups": "initiators hosts",
    "volumes": "size_bytes access labels description mirrored primary home protocol sector_bytes "
    "physical_sector_bytes tier compress iops_limit bytes_per_second_limit quota_bytes reserved_bytes "
    "retention_seconds",
    "policies": "volumes attached_labels schedules time_zone consistent group_by retention_seconds remote "
    "replication_every_seconds replication_objective_seconds",
    "access": "lun read_only",
}
SCHEDULE = {"every_seconds": 86400, "at": "00:00", "days": "", "protect_seconds": 0}
SECONDS = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400, "day": 86400, "days": 86400}
BYTES = {unit: 1024**power for power, unit in enumerate(["", "K", "M", "G", "T"])}


class RefusedError(Exception):
    """The cluster has refused, or the declaration is invalid."""


class Api:
    """The node's own REST API, through `gemel api`."""

    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        ca_file = module.params["ca_file"]
        trust = ["--ca-file", ca_file] if ca_file else ["--fingerprint", own_fingerprint()]
        self.options = ["--api", module.params["api"], "--token-file", module.params["token_file"], *trust]

    def gemel(self, *arguments: str, data: str | None = None) -> list[Fields]:
        code, output, errors = self.module.run_command(["gemel", "--json", *arguments], data=data)
        if code != 0:
            raise RefusedError(errors.strip())
        return [json.loads(line) for line in output.splitlines()]

    def create_token(self, file: Path) -> None:
        user = next((user for user in self.gemel("user", "list") if user["name"] == "ansible"), None)
        name = "role-" + hashlib.sha256(socket.gethostname().encode()).hexdigest()[:8]
        if user is None:
            self.gemel("user", "add", "ansible", "--role", "administrator", data=secrets.token_hex(24))
        elif any(token["name"] == name for token in user["tokens"]):
            self.gemel("user", "token", "remove", "ansible", name)
        partial = file.with_suffix(".new")
        partial.touch(mode=0o600)
        partial.write_text(self.gemel("user", "token", "create", "ansible", name)[0]["token"])
        partial.rename(file)

    def send(self, method: str, path: str, body: Fields | None = None) -> Fields:
        """Returns an empty object for a GET of something that does not exist."""
        command = ["gemel", "--json", "api", *self.options, method, path, json.dumps(body or {})]
        code, output, errors = self.module.run_command(command, expand_user_and_vars=False)
        answer: Fields = json.loads(output or "{}")
        if code != 0 and (method, answer.get("status")) != ("GET", 404):
            raise RefusedError(f"{path}: {errors.strip()}")
        for warning in answer.get("warnings", []):
            self.module.warn(warning)
        return answer if code == 0 else {}

    def plan(self, method: str, path: str, body: Fields | None, *, is_first: bool) -> None:
        """Makes a dry run, and fails if the real request would lose what it was not asked to destroy."""
        try:
            impact = self.send(method, f"{path}?dry_run=true", body)
        except RefusedError as error:
            if is_first:
                raise
            # It may need an earlier change of this run, which check mode has not made.
            self.module.warn(f"not checked: {error}")
            return
        messages = [own["message"] for own in impact["consequences"]]
        if impact["verdict"] == "stops":
            raise RefusedError(f"{path}: {'; '.join(messages)}")
        for message in messages:
            self.module.warn(message)


class Run:
    """One run, with what it has changed by path."""

    def __init__(self, module: AnsibleModule) -> None:
        self.api = Api(module)
        self.is_dry: bool = module.check_mode
        self.before: Fields = {}
        self.after: Fields = {}

    @cached_property
    def deleted(self) -> set[str]:
        """The names of the volumes that can still be restored."""
        return {volume["name"] for volume in self.api.gemel("volume", "list", "--deleted")}

    def change(self, method: str, path: str, body: Fields | None = None) -> Fields:
        """Makes a changing request, or only its dry run in check mode."""
        if not self.is_dry:
            return self.api.send(method, path, body)
        self.api.plan(method, path, body, is_first=not self.after)
        return {}

    def note(self, path: str, before: Any, after: Any) -> None:
        if before != after and path not in self.before:
            self.before[path], self.after[path] = before, after

    def declare_all(self, parameters: Fields) -> None:
        objects = [
            (collection, str(name), checked(collection, name, fields))
            for option, collection in COLLECTIONS.items()
            for name, fields in parameters[option].items()
        ]
        for collection, name, fields in objects:
            if fields["state"] == "present":
                self.declare(collection, name, without(fields, "state", "access"))
                if "access" in fields:
                    self.declare_access(name, fields["access"])
        for collection, name, fields in reversed(objects):
            if fields["state"] == "absent":
                self.remove(f"{collection}/{quote(name, safe='')}")

    def declare(self, collection: str, name: str, fields: Fields) -> None:
        path = f"{collection}/{quote(name, safe='')}"
        current = self.api.send("GET", path)
        if collection == "volumes" and (not current or current.get("deleted_ms")) and name in self.deleted:
            # Its hosts would take an empty volume of that name for the old one.
            self.api.module.warn(f"deleted volume {name} is restored: to get an empty one, purge it first")
            self.note(path, "deleted", "present")
            if self.is_dry:
                return
            self.api.gemel("volume", "undelete", name)
            current = self.api.send("GET", path)
        if not current:
            current = self.create(collection, name, fields)
            self.note(path, "absent", fields)
        if current:
            # The cluster moves volumes, so this counts only for a new one.
            self.update(path, current, without(fields, "primary"))

    def create(self, collection: str, name: str, fields: Fields) -> Fields:
        if collection == "host-groups":
            members = fields.get("initiators", []) + [f"host:{host}" for host in fields.get("hosts", [])]
            return self.change("PUT", f"{collection}/{quote(name, safe='')}", {"initiators": members})
        return self.change(
            "POST", collection, {**without(fields, "protocol", "volumes", "attached_labels"), "name": name}
        )

    def update(self, path: str, current: Fields, fields: Fields) -> None:
        before = normalized({key: current.get(key) for key in fields})
        if isinstance(fields.get("size_bytes"), int) and fields["size_bytes"] < before["size_bytes"]:
            raise RefusedError(
                f"{path} has {before['size_bytes']} bytes, and this role does not shrink volumes"
            )
        if before != fields and self.change("PUT", path, {**current, **fields}):
            # The declaration may only be another spelling of what there was.
            current = self.api.send("GET", path)
            fields = normalized({key: current.get(key) for key in fields})
        self.note(path, before, fields)

    def declare_access(self, volume: str, entries: Fields) -> None:
        path = f"volumes/{quote(volume, safe='')}"
        listed = self.api.send("GET", f"access?volume={quote(volume)}").get("entries", [])
        current = {entry["initiator"].lower(): entry for entry in listed if entry["volume"] == volume}
        others = [entry["initiator"] for who, entry in current.items() if who not in map(str.lower, entries)]
        if others and self.api.send("GET", path).get("sessions"):
            raise RefusedError(
                f"volume {volume} is in use: declare {', '.join(others)}, or revoke that with state: absent"
            )
        for who, fields in {**entries, **{who: {"state": "absent"} for who in others}}.items():
            entry_path = f"{path}/access/{quote(who, safe=':')}"
            if fields["state"] == "absent":
                self.remove(entry_path)
            else:
                self.allow(entry_path, current.get(who.lower()), without(fields, "state"))

    def allow(self, path: str, entry: Fields | None, fields: Fields) -> None:
        before: Fields = {}
        if entry:
            lun = "auto" if fields.get("lun") == "auto" else str(entry["lun"])
            before = {"read_only": entry["read_only"], "lun": lun if entry["shared_target"] else "none"}
        wanted = {"lun": "auto" if re.search("/(host|group):", path) else "none", **before, **fields}
        wanted["lun"] = str(wanted["lun"])
        if before != wanted:
            self.change("PUT", path, wanted)
        self.note(path, before, wanted)

    def remove(self, path: str) -> None:
        current = self.api.send("GET", path)
        if current and not current.get("deleted_ms"):
            if path.startswith("policies/"):
                self.change("PUT", path, {**current, "volumes": [], "attached_labels": []})
            if not (self.is_dry and path.startswith("policies/")):
                self.change("DELETE", path)
            self.note(path, "present", "absent")


def checked(collection: str, name: str, declared: Any) -> Fields:
    """A valid declaration, normalized and with its state."""
    if not isinstance(declared, dict | None):
        raise RefusedError(f"{name} must be a mapping of settings")
    fields: Fields = normalized({"state": "present", **(declared or {})})
    known = ["state", *SETTINGS[collection].split()]
    for key, value in fields.items():
        if key not in known:
            raise RefusedError(f"{name} has no setting {key}: use {', '.join(known)}")
        if value is None:
            raise RefusedError(f"{key} of {name} has no value")
    if fields["state"] not in ("present", "absent"):
        raise RefusedError(f"the state of {name} must be present or absent")
    if any(str(own).startswith("host:") for own in fields.get("initiators", [])):
        raise RefusedError(f"the hosts of {name} belong in hosts, not in initiators")
    if (access := fields.get("access")) is not None:
        if not isinstance(access, dict | list) or not all(isinstance(who, str) for who in access):
            raise RefusedError(f"the access of {name} must be a list of names, or a mapping")
        entries = access if isinstance(access, dict) else dict.fromkeys(access)
        fields["access"] = {who: checked("access", who, entry) for who, entry in entries.items()}
    return fields


def normalized(value: Any, key: str = "") -> Any:
    """A value as the API returns it, as far as that is known here. Lists are sorted."""
    if key == "labels" and isinstance(value, dict):
        # YAML reads yes and no as booleans.
        return {
            name: ["no", "yes"][text] if isinstance(text, bool) else str(text) for name, text in value.items()
        }
    if isinstance(value, dict):
        complete = {**SCHEDULE, **value} if key == "schedules" else value
        return {name: normalized(inner, name) for name, inner in complete.items()}
    if isinstance(value, list):
        return sorted(
            (normalized(item, key) for item in value), key=lambda item: json.dumps(item, sort_keys=True)
        )
    if key == "initiators" and str(value).lower().startswith("iqn."):
        return value.lower()
    if key == "at" and isinstance(value, int) and value >= 60:
        # YAML reads 14:00 as a number in base 60.
        return f"{value // 60:02}:{value % 60:02}"
    units = SECONDS if key.endswith("_seconds") else BYTES if "bytes" in key else {}
    if (match := re.fullmatch(r"(\d+) ?([A-Za-z]*)", str(value))) and match[2] in units:
        return int(match[1]) * units[match[2]]
    return str(value) if key == "days" else value


def without(fields: Fields, *keys: str) -> Fields:
    return {key: value for key, value in fields.items() if key not in keys}


def own_fingerprint() -> str:
    """That of the consoles' CA, or of a single node's certificate."""
    authority = Path("/var/lib/gemel/console-ca.crt")
    text = (authority if authority.exists() else authority.with_name("console.pem")).read_text()
    first = text[text.index(ssl.PEM_HEADER) : text.index(ssl.PEM_FOOTER)] + ssl.PEM_FOOTER
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(first)).hexdigest()


def main() -> None:
    texts = {
        name: {"type": "str", "required": True, "no_log": False} for name in ("api", "ca_file", "token_file")
    }
    objects = {name: {"type": "dict", "default": {}} for name in COLLECTIONS}
    module = AnsibleModule(argument_spec={**texts, **objects}, supports_check_mode=True)
    run, token_file = Run(module), Path(module.params["token_file"])
    try:
        if not token_file.exists():
            if not run.is_dry:
                run.api.create_token(token_file)
            run.note(str(token_file), "absent", "present")
        if token_file.exists():
            run.declare_all(module.params)
    except RefusedError as error:
        module.fail_json(msg=str(error), changed=bool(run.after), changes=list(run.after))
    module.exit_json(
        changed=bool(run.after), changes=list(run.after), diff={"before": run.before, "after": run.after}
    )


if __name__ == "__main__":
    main()
