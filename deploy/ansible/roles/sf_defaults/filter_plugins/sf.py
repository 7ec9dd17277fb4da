"""Filters for fleet's playbooks. They check values with the daemons' own parsers."""

import hashlib
import json
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import yaml

ROLES = Path(__file__).resolve().parents[2]
SOURCE = ROLES.parents[2] / "src"
sys.path.insert(0, str(SOURCE))

# ruff: noqa: E402 - fleet need not be installed on the controller
from fleet.model.cluster_config import cluster_key
from fleet.model.config_value import ConfigError, format_value, suggestion
from fleet.model.machine_config import MACHINE_KEYS


def spelling_faults(names: Iterable[str], accepted: Iterable[str]) -> list[str]:
    known = {*accepted, *(f"sf_{key.lower()}" for key in MACHINE_KEYS)}
    for defaults in ROLES.glob("*/defaults/main.yml"):
        known.update(yaml.safe_load(defaults.read_text()) or ())
    faults = []
    for name in sorted(set(names) - known):
        if name.lower().startswith("sf_"):
            try:
                hint = f"; set {cluster_key(name[3:]).name} in sf_cluster_config"
            except ConfigError:
                hint = suggestion(name.lower(), known, 0.7) or "; list it in sf_own_variables if it is yours"
            faults.append(f"{name} is not a variable of fleet{hint}")
    return faults


def value_fault(text: str, key: str) -> str:
    try:
        if text and key in MACHINE_KEYS:
            MACHINE_KEYS[key].parse(text)
    except ConfigError as error:
        return error.problems[0].reason
    return ""


def cluster_faults(settings: Mapping[str, object], own_strategies: Iterable[str]) -> list[str]:
    files = (SOURCE / "fleet/placement/strategies").glob("[a-z]*.py")
    strategies = sorted({*own_strategies, *(file.stem.replace("_", "-") for file in files)})
    faults = []
    for name, value in settings.items():
        try:
            key, text = _normalized(name, value)
        except ConfigError as error:
            faults.append(str(error))
            continue
        if key == "PLACEMENT_STRATEGY" and text not in strategies:
            faults.append(f"{key}: {text!r} is not in sf_own_strategies or one of {', '.join(strategies)}")
    return faults


def gpu_faults(inventory: Mapping[str, object]) -> list[str]:
    try:
        from fleet.measure.gpu_file import parse_gpus  # noqa: PLC0415 - the only parser that needs other packages
    except ImportError:
        return []  # the host checks the file before it uses it
    try:
        parse_gpus(json.loads(json.dumps(inventory, default=str)), "")
    except ConfigError as error:
        return [f"{problem.key}: {problem.reason}" for problem in error.problems]
    return []


def changed_settings(settings: Mapping[str, object], stored: Iterable[Mapping[str, Any]]) -> list[list[str]]:
    present = [[row["key"], row["value"]] for row in stored if row["is_set"]]
    return [pair for name, value in settings.items() if (pair := _normalized(name, value)) not in present]


def _normalized(name: str, value: object) -> list[str]:
    key = cluster_key(str(name))
    return [key.name, format_value(key.parse(str(value)))]


def rollback_plan(histories: Mapping[str, Mapping[str, Any]], control: Iterable[str]) -> dict[str, list[str]]:
    """Select the hosts to restore from the output of `sf-deploy history`, and those that would then be too new."""
    unfinished = [one for one in histories.values() if not one["finished"]]
    last = {one["rollout"] for one in unfinished or [max(histories.values(), key=lambda one: one["time"])]}
    undo = {host: one["earlier"] for host, one in histories.items() if one["rollout"] in last and one["earlier"]}
    after = {host: undo.get(host, one["release"]) for host, one in histories.items()}
    left = {histories[host]["release"] for host in control if host in undo and undo[host] != histories[host]["release"]}
    return {"undo": list(undo), "too_new": [host for host, release in after.items() if release in left]}


def addresses(hostvars: Mapping[str, Mapping[str, Any]]) -> dict[str, str]:
    return {name: str(host.get("sf_address") or host.get("ansible_host") or name) for name, host in hostvars.items()}


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def digest(paths: Iterable[str]) -> str:
    return hashlib.sha256(b"\0".join(Path(path).read_bytes() if path else b"" for path in paths)).hexdigest()[:16]


class FilterModule:
    def filters(self) -> dict[str, Callable[..., object]]:
        checks = (spelling_faults, value_fault, cluster_faults, gpu_faults)
        functions = (*checks, changed_settings, rollback_plan, addresses, url_host, digest)
        return {f"sf_{function.__name__}": function for function in functions}
