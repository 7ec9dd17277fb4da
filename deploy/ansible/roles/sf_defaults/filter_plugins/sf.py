"""Filters for fleet's playbooks. Those that check the inventory are in sf_inventory.py."""

import hashlib
import json
import re
import zipfile
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any


def rollback_plan(histories: Mapping[str, Mapping[str, Any]], control: Iterable[str]) -> dict[str, list[str]]:
    """Select the hosts to restore from the output of `sf-deploy history`, and those that would then be too new."""
    unfinished = [one for one in histories.values() if not one["finished"]]
    last = {one["rollout"] for one in unfinished or [max(histories.values(), key=lambda one: one["time"])]}
    undo = {host: one["earlier"] for host, one in histories.items() if one["rollout"] in last and one["earlier"]}
    after = {host: undo.get(host, one["release"]) for host, one in histories.items()}
    left = {histories[host]["release"] for host in control if host in undo and undo[host] != histories[host]["release"]}
    return {"undo": list(undo), "too_new": [host for host, release in after.items() if release in left]}


def ledger_format(revision_files: Iterable[Mapping[str, Any]]) -> str:
    """Return the newest revision among the files that `find` has listed, such as `r0017`; empty without any."""
    return max((Path(file["path"]).name.partition("_")[0] for file in revision_files), default="")


def wheel_format(path: str) -> str:
    """Return the newest revision in a wheel; empty for another file, which the installation refuses."""
    if not zipfile.is_zipfile(path):
        return ""
    with zipfile.ZipFile(path) as wheel:
        revisions: list[str] = re.findall(r"/migrations/versions/(r\d+)_", "\n".join(wheel.namelist()))
    return max(revisions, default="")


def shown_node(result: Mapping[str, Any]) -> Any:
    """Return the answer of a task with `fleet --json node show`. Empty: the node is new. None: the API is down."""
    if result.get("skipped"):
        return {}
    answer = json.loads(result.get("stdout") or "{}")
    if result.get("rc") == 0:
        return answer
    return {} if answer.get("status") == 404 else None


def addresses(hostvars: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {name: str(host.get("sf_address") or host.get("ansible_host") or name) for name, host in hostvars.items()}


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def digest(paths: Iterable[str], extra_packages: Iterable[str] = ()) -> str:
    """Name a release after all that its environment holds, so that any change gets a new environment."""
    parts = [Path(path).read_bytes() if path else b"" for path in paths]
    extras = [
        Path(package).read_bytes() if package.endswith(".whl") else package.encode() for package in extra_packages
    ]
    return hashlib.sha256(b"\0".join([*parts, *sorted(extras)])).hexdigest()[:16]


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        functions = (rollback_plan, ledger_format, wheel_format, shown_node, addresses, url_host, digest)
        return {f"sf_{function.__name__}": function for function in functions}
