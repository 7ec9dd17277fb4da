"""Filters for fleet's playbooks. Those that check the inventory are in sf_inventory.py."""

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any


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
    """Name a virtual environment after all that it holds, so that any change gets a new one."""
    parts = [Path(path).read_bytes() if path else b"" for path in paths]
    extras = [
        Path(package).read_bytes() if package.endswith(".whl") else package.encode() for package in extra_packages
    ]
    return hashlib.sha256(b"\0".join([*parts, *sorted(extras)])).hexdigest()[:16]


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        functions = (shown_node, addresses, url_host, digest)
        return {f"sf_{function.__name__}": function for function in functions}
