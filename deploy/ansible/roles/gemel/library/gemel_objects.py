#!/usr/bin/python
"""Makes hosts, groups, volumes, access lists, policies, CHAP and alert recipients as declared.

It runs as root on a node, with a token that it revokes at the end. The array's dry run decides whether a
declaration changes something.

Each object is read, edited and put back over the REST API. Objects and fields that are not declared stay.
"""

from __future__ import annotations

import hashlib
import json
import math
import re
import secrets
import ssl
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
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
    "chap": "chap",
    "alerts": "alerts",
}
# The API does not return their secrets.
WITH_SECRETS = ("chap", "alerts")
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
    "chap": "incoming outgoing",
    "alerts": "mail webhook severity repeat_hours summary_at",
}
LISTS = ("initiators", "hosts", "volumes", "attached_labels", "access", "labels", "to")
SWITCHES = ("mirrored", "compress", "consistent", "read_only", "unprotect")
# These, sizes and durations are the only fields that may be numbers.
NUMBERS = ("iops_limit", "lun", "keep", "port", "repeat_hours")
SCHEDULE = {"every_seconds": 86400, "at": "00:00", "days": ""}
# The words for a switch that is off, and for one that is on.
SPELLINGS = (("no", "false", "off"), ("yes", "true", "on"))
SECONDS = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800} | {
    unit + ending: seconds
    for unit, seconds in {"min": 60, "minute": 60, "hour": 3600, "day": 86400, "week": 604800}.items()
    for ending in ("", "s")
}
BYTES = {"": 1} | {
    unit + ending: 1024**power
    for power, unit in enumerate("kmgtp", 1)
    for ending in ("", "b", "i", "ib", "o", "io")
}


class RefusedError(Exception):
    """The cluster has refused, or the declaration is invalid."""


class StateError(RefusedError):
    """The request is valid, but something is missing or in its way."""


class Api:
    """The node's own REST API, through `gemel api`."""

    def __init__(self, module: AnsibleModule) -> None:
        self.module = module
        ca_file = module.params["ca_file"]
        trust = ["--ca-file", ca_file] if ca_file else ["--fingerprint", own_fingerprint()]
        self.options = ["--api", module.params["api"], *trust]

    def gemel(self, *arguments: str, data: str | None = None) -> list[Fields]:
        code, output, errors = self.module.run_command(["gemel", "--json", *arguments], data=data)
        if code != 0:
            raise RefusedError(errors.strip())
        return [json.loads(line) for line in output.splitlines()]

    @contextmanager
    def temporary_token(self) -> Iterator[None]:
        """If the run is killed, its token expires, and a later run removes it."""
        name = "run-" + secrets.token_hex(4)
        with ExitStack() as cleanup:
            if all(user["name"] != "ansible" for user in self.gemel("user", "list")):
                self.gemel("user", "add", "ansible", "--role", "administrator", data=secrets.token_hex(24))
                if self.module.check_mode:
                    cleanup.callback(self.module.run_command, ["gemel", "user", "remove", "ansible"])
            created = self.gemel("user", "token", "create", "ansible", name, "--valid", "1h")[0]
            cleanup.callback(self.gemel, "user", "token", "remove", "ansible", name)
            file = cleanup.enter_context(tempfile.NamedTemporaryFile(buffering=0))
            file.write(created["token"].encode())
            self.options += ["--token-file", file.name]
            yield

    def old_tokens(self) -> list[str]:
        """Those of killed runs, and the lasting ones that earlier versions of this role created."""
        users = self.gemel("user", "list")
        return [
            token["name"]
            for user in users
            for token in user["tokens"]
            if user["name"] == "ansible"
            and re.fullmatch("(role|run)-[0-9a-f]{8}", token["name"])
            and (token.get("until_ms") or 0) < time.time() * 1000
        ]

    def send(self, method: str, path: str, body: Fields | None = None) -> Fields:
        """Returns an empty object for a GET of something that does not exist."""
        text = json.dumps(body or {})
        argument, data = ("-", text) if path.startswith(WITH_SECRETS) else (text, None)
        command = ["gemel", "--json", "api", *self.options, method, path, argument]
        code, output, errors = self.module.run_command(command, data=data, expand_user_and_vars=False)
        answer: Fields = json.loads(output or "{}")
        if code != 0 and (method, answer.get("status")) != ("GET", 404):
            raise (StateError if answer.get("status") in (404, 409) else RefusedError)(
                f"{path}: {errors.strip()}"
            )
        for warning in answer.get("warnings", []):
            self.module.warn(warning)
        return answer if code == 0 else {}

    def plan(self, method: str, path: str, body: Fields | None, pending: set[str]) -> Fields:
        """Makes a dry run, and fails if the real request would lose what it was not asked to destroy."""
        try:
            impact = self.send(method, f"{path}{'&' if '?' in path else '?'}dry_run=true", body)
        except StateError as error:
            named = set(re.findall(r"\w(?:[\w.-]*\w)?", str(error).partition(" ")[2]))
            if not (pending & named or (pending and method == "DELETE")):
                raise
            # It may need an earlier change of this run, which check mode has not made.
            self.module.warn(f"not checked: {error}")
            return {}
        messages = [own["message"] for own in impact["consequences"]]
        # The array only warns of a host that a change of access cuts off.
        unintended = [own["effect"] for own in impact["consequences"] if not own["intended"]]
        if impact["verdict"] == "stops" or "host-path" in unintended:
            raise RefusedError(f"{path}: {'; '.join(messages)}")
        for message in messages if self.module.check_mode else []:
            self.module.warn(message)
        return impact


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
        """Makes the dry run of a changing request, and outside check mode the request itself."""
        self.api.plan(method, path, body, self.pending())
        return {} if self.is_dry else self.api.send(method, path, body)

    def pending(self) -> set[str]:
        """The objects whose changes check mode has left out, in this task or in the one before."""
        paths = [*self.after, *self.api.module.params["earlier_changes"]]
        return {path.split("/")[1] for path in paths if self.is_dry}

    def would_change(self, path: str, body: Fields) -> bool:
        """Whether a PUT is more than another spelling of what there is."""
        return not self.api.plan("PUT", path, body, self.pending()).get("unchanged")

    def revoke_old_tokens(self, file: str) -> None:
        for name in self.api.old_tokens():
            self.note(f"users/ansible/tokens/{name}", "present", "absent")
            if not self.is_dry:
                self.api.gemel("user", "token", "remove", "ansible", name)
                if name.startswith("role-"):
                    Path(file).unlink(missing_ok=True)

    def note(self, path: str, before: Any, after: Any) -> None:
        if before != after and path not in self.before:
            self.before[path], self.after[path] = before, after

    def declare_all(self, objects: list[tuple[str, str, Fields]]) -> None:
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
        if collection in WITH_SECRETS:
            self.declare_with_secrets(path, current, fields)
            return
        if "schedules" in fields:
            fields["schedules"] = normalized([protected(own, current) for own in fields["schedules"]])
        if not current:
            current = self.create(collection, name, fields)
            self.note(path, "absent", fields)
        if current.get("policies") and fields.get("retention_seconds") == current["retention_seconds"]:
            self.declare_own_window(path, fields["retention_seconds"])
        if current:
            # The cluster moves volumes, so this counts only for a new one.
            self.update(path, current, without(fields, "primary"))

    def declare_own_window(self, path: str, seconds: int) -> None:
        """A volume shows the longest of its windows, which may be one that a policy can shorten."""
        body = {"retention_seconds": seconds}
        if not self.api.plan("PATCH", path, body, self.pending()).get("unchanged"):
            if not self.is_dry:
                self.api.send("PATCH", path, body)
            self.note(f"{path}/retention-window", "that of a policy", seconds)

    def declare_with_secrets(self, path: str, current: Fields, fields: Fields) -> None:
        """A declared channel or credential is complete. The diff shows no values."""
        is_complete = bool(fields.keys() & {"mail", "webhook", "incoming"})
        kept = without(current, "mail", "webhook", "outgoing", "delivered_ms") if is_complete else current
        kept = without(kept, "initiator") or ({"repeat_hours": 24} if path.startswith("alerts") else {})
        if "incoming" in fields and current.get("outgoing"):
            kept["outgoing"] = {}
        if isinstance(mail := fields.get("mail"), dict):
            mail.setdefault("port", {"tls": 465, "none": 25}.get(mail.get("security", ""), 587))
        if self.would_change(path, {**kept, **fields}):
            if not self.is_dry:
                self.api.send("PUT", path, {**kept, **fields})
            self.note(path, "other settings" if current else "absent", "as declared")

    def create(self, collection: str, name: str, fields: Fields) -> Fields:
        for volume in fields.get("volumes", []):
            if volume not in self.pending() and not self.api.send("GET", f"volumes/{quote(volume)}"):
                raise RefusedError(f"policy {name}: there is no volume {volume}")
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
        if before == fields or (self.is_dry and not self.would_change(path, {**current, **fields})):
            return
        if not self.is_dry and self.change("PUT", path, {**current, **fields}):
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
                # The entries that remain are declared, even if one of them then lets this host write.
                self.change("DELETE", f"{path}?accept_loss=true" if "/access/" in path else path)
            self.note(path, "present", "absent")


def declared_objects(parameters: Fields) -> list[tuple[str, str, Fields]]:
    """The collection, name and fields of each."""
    return [
        (collection, name, checked(collection, name, fields))
        for option, collection in COLLECTIONS.items()
        for name, fields in parameters[option].items()
    ]


def check_text(value: Any, key: str, path: str) -> None:
    """YAML forgets how a number or a boolean was written. The error leaves it out: it may be a secret."""
    if isinstance(value, dict):
        for name, inner in value.items():
            # A label may have the name of a field.
            check_text(inner, key if key == "labels" else name, f"{path}.{name}")
    elif isinstance(value, list):
        for item in value:
            check_text(item, key, path)
    elif isinstance(value, int | float) and not (
        key in SWITCHES + NUMBERS or key.endswith("_seconds") or "bytes" in key
    ):
        raise RefusedError(f"YAML has not read {path} as text: put it in quotes")


def checked(collection: str, name: str, declared: Any) -> Fields:
    """A valid declaration, normalized and with its state."""
    if not isinstance(declared, dict | None):
        raise RefusedError(f"{name} must be a mapping of settings")
    known = ["state", *SETTINGS[collection].split()]
    for key, value in (declared or {}).items():
        if key not in known:
            raise RefusedError(f"{name} has no setting {key}: use {', '.join(known)}")
        if value is None:
            raise RefusedError(f"{key} of {name} has no value")
        check_text(value, key, f"{name}.{key}")
    fields: Fields = normalized({"state": "present", **(declared or {})})
    if str(fields.get("protocol", "iscsi")).lower() not in ("iscsi", "nvme"):
        raise RefusedError(f"the protocol of {name} must be iscsi or nvme")
    if fields["state"] not in ("present", "absent"):
        raise RefusedError(f"the state of {name} must be present or absent")
    if not isinstance(fields.get("labels", {}), dict) or None in fields.get("labels", {}).values():
        raise RefusedError(f"the labels of {name} must be a mapping with values, or a list of KEY=VALUE")
    if not all(isinstance(own, dict) for own in fields.get("schedules", [])):
        raise RefusedError(f"the schedules of {name} must be a list of mappings")
    if any(str(own).startswith("host:") for own in fields.get("initiators", [])):
        raise RefusedError(f"the hosts of {name} belong in hosts, not in initiators")
    if (access := fields.get("access")) is not None:
        if not isinstance(access, dict | list) or not all(isinstance(who, str) for who in access):
            raise RefusedError(f"the access of {name} must be a list of names, or a mapping")
        entries = access if isinstance(access, dict) else dict.fromkeys(access)
        fields["access"] = {who: checked("access", who, entry) for who, entry in entries.items()}
    return fields


def protected(schedule: Fields, policy: Fields) -> Fields:
    """Unless it is declared, a schedule keeps its protection. A new one gets that of the most similar."""
    known = policy.get("schedules", [])
    for key in SCHEDULE:
        known = [own for own in known if own[key] == schedule[key]] or known
    return {"protect_seconds": max((own["protect_seconds"] for own in known), default=0), **schedule}


def normalized(value: Any, key: str = "") -> Any:
    """A value as the API returns it, as far as that is known here. Lists are sorted."""
    if key == "labels":
        if isinstance(value, list) and all("=" in str(item) for item in value):
            return dict(str(item).split("=", 1) for item in value)
        return value
    if isinstance(value, dict):
        value = {
            name: inner.replace(",", " ").split() if name in LISTS and isinstance(inner, str) else inner
            for name, inner in value.items()
        }
        complete = {**SCHEDULE, **value} if key == "schedules" else value
        return {name: normalized(inner, name) for name, inner in complete.items()}
    if isinstance(value, list):
        return sorted(
            (normalized(item, key) for item in value), key=lambda item: json.dumps(item, sort_keys=True)
        )
    if key == "initiators" and str(value).lower().startswith("iqn."):
        return value.lower()
    if (
        key.endswith("_seconds")
        and (match := re.fullmatch(r"(\d+) ?([a-z]*)", str(value)))
        and match[2] in SECONDS
    ):
        return int(match[1]) * SECONDS[match[2]]
    if "bytes" in key and (match := re.fullmatch(r"(\d+(?:[.,]\d\d?)?) ?([a-z]*)", str(value).lower())):
        unit = BYTES.get(match[2], 0)
        # The array reads all other values. It rounds a fraction up to whole blocks.
        if unit and match[1].isdigit():
            return int(match[1]) * unit
        if unit > 1024:
            return math.ceil(float(match[1].replace(",", ".")) * unit / 4096) * 4096
    if key in SWITCHES and str(value).lower() in SPELLINGS[0] + SPELLINGS[1]:
        return str(value).lower() in SPELLINGS[1]
    return value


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
    objects = {name: {"type": "dict", "default": {}, "no_log": name in WITH_SECRETS} for name in COLLECTIONS}
    module = AnsibleModule(
        argument_spec={
            **texts,
            **objects,
            "earlier_changes": {"type": "list", "elements": "str", "default": []},
        },
        supports_check_mode=True,
    )
    try:
        declared = declared_objects(module.params)
    except RefusedError as error:
        module.fail_json(msg=str(error))
    run = Run(module)
    try:
        with run.api.temporary_token():
            run.declare_all(declared)
        run.revoke_old_tokens(module.params["token_file"])
    except RefusedError as error:
        module.fail_json(msg=str(error), changed=bool(run.after), changes=list(run.after))
    module.exit_json(
        changed=bool(run.after), changes=list(run.after), diff={"before": run.before, "after": run.after}
    )


if __name__ == "__main__":
    main()
