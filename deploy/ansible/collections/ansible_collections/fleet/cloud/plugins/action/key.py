"""`fleet.cloud.key`. A secret goes from the API into its file, and never into a result or a message."""

import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun

from fleet.client import Client, Key, NewKey, NotFound, Unauthenticated
from fleet.client.errors import reason


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        role = run.options["role"]
        if role is not None and run.options["read_only"] not in {None, role == "viewer"}:
            raise CannotApply(f"read_only contradicts the role {role}", "give only the role")
        with run.alone("key", run.namespace, run.options["name"]):
            key = _find(run)
            if run.options["state"] == "absent":
                key = key and _delete(run, key)
            elif key is None:
                key = _create(run)
            else:
                key = _keep_usable(run, key)
        run.result["key"] = key and {name: value for name, value in key.raw.items() if name not in {"key", "warnings"}}


def _find(run: ModuleRun) -> Key | None:
    try:
        keys = run.client.keys.list(run.namespace)
    except NotFound:  # the namespace; a create reports that
        return None
    return next((key for key in keys if key.name == run.options["name"]), None)


def _delete(run: ModuleRun, key: Key) -> Key | None:
    if not run.is_check:
        made = run.client.keys.delete(key.namespace, key.name, with_descendants=run.options["with_descendants"])
        run.result["descendants"] = made.raw["descendants"]
        run.warn(*made.warnings)
    run.record({"state": key.state}, {"state": "absent"})
    return key if run.is_check else None


def _create(run: ModuleRun) -> Key | None:
    fields = run.given("role", "tag", "read_only", "expires_in_seconds")
    key = _issue(run, partial(run.client.keys.create, run.namespace, run.options["name"], **fields))
    run.record({"state": "absent"}, {"state": "active", "dest": run.options["dest"], **fields})
    return key


def _keep_usable(run: ModuleRun, key: Key) -> Key:
    if not _has_wanted_rights(run, key):
        tag = "no tag" if key.tag is None else f"the tag {key.tag}"
        difference = f"key {key.name} has the role {key.role} and {tag}, and that cannot change"
        raise CannotApply(difference, "`state: absent` deletes it")
    if run.options["rotate"] != "always":
        problem = _why_unusable(run, key)
        if problem is None:
            return key
        if run.options["rotate"] == "never":
            raise CannotApply(problem, "`rotate: when_needed` gives the key a new secret, and ends the old one")
    fields = run.given("grace_seconds", "expires_in_seconds")
    rotated = _issue(run, partial(run.client.keys.rotate, key.namespace, key.name, **fields))
    run.record({"secret": "old"}, {"secret": "new"})
    return rotated or key


def _has_wanted_rights(run: ModuleRun, key: Key) -> bool:
    role = run.options["role"]
    tag = run.options["tag"]
    if role not in {None, key.role} or run.options["read_only"] not in {None, key.read_only}:
        return False
    if tag is None:
        return role is None or key.tag is None
    return key.tag == "=".join(part.strip() for part in tag.split("=", 1))


def _why_unusable(run: ModuleRun, key: Key) -> str | None:
    if key.state == "expired":
        return f"key {key.name} has expired"
    if key.state == "suspended":
        return f"key {key.name} is suspended since a restore of the database"
    if run.options["dest"] is None:
        return None
    secret = _stored_secret(run)
    if not secret:
        return f"key {key.name} exists, but {run.options['dest']} does not hold it, and fleet shows a secret only once"
    with Client(run.client.urls, key.namespace, secret, run.client.ca_file) as holder:
        try:
            holder.token()
        except Unauthenticated:
            return f"{run.options['dest']} holds a former secret of key {key.name}"
    return None


def _stored_secret(run: ModuleRun) -> str:
    """Return the file's secret, or nothing if it is missing or empty. A secret starts with the name of its key."""
    dest = Path(run.options["dest"])
    name = run.options["name"]
    try:
        content = dest.read_text(errors="replace").strip()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise CannotApply(f"{dest} cannot be read: {reason(error)}") from None
    if content and content.rpartition(".")[0] != name:
        raise CannotApply(f"{dest} holds something else than a secret of key {name}", "choose another dest")
    return content


def _issue(run: ModuleRun, request: Callable[[], NewKey]) -> Key | None:
    """Open the file before the request, because a secret that cannot be stored is lost."""
    run.require("dest", purpose=f"the new secret of key {run.options['name']}")
    _stored_secret(run)
    if run.is_check:
        return None
    dest = Path(run.options["dest"]).resolve()
    try:
        with ExitStack() as stack:
            file = stack.enter_context(tempfile.NamedTemporaryFile("w", dir=dest.parent, delete=False))  # mode 0600
            stack.callback(Path(file.name).unlink, missing_ok=True)
            key = request()
            file.write(f"{key.key}\n")
            file.flush()
            os.fsync(file.fileno())
            Path(file.name).replace(dest)
    except OSError as error:
        raise CannotApply(f"{dest} cannot be written: {reason(error)}") from None
    run.warn(*key.warnings)
    return key
