"""A node's state in words, and its summary on a terminal."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from fleet.cli.printing.output import abridge
from fleet.cli.printing.sorting import natural_key
from fleet.names import qualified
from fleet.sentences import values

BLOCK_STATES: Final = {"pending": "not yet blocked", "blocked": "blocked", "lifting": "being unblocked"}
RETURN_STATES: Final = {
    "switch_on": "to be switched on",
    "awaited": "return awaited",
    "probation": "in probation",
    "last_resort": "last resort",
}
_SETTINGS: Final = ("labels", "region", "arch", "backend", "sleepy_pool", "max_instances", "gpu_kind", "gpu_count")


def lacks_worker(node: Mapping[str, Any]) -> bool:
    return node["worker"] is None and node["backend"] not in {"", "simulated"}


def describe_node_state(node: Mapping[str, Any]) -> str:
    """Return, for example, `active, pool offline, memory pressure`."""
    parts = [node["state"]]
    if lacks_worker(node):
        parts.append("no worker")
    if node["worker"] and node["worker"].get("emulated"):
        parts.append("emulated")
    if any(pool["offline"] for pool in node["storage_pools"].values()):
        parts.append("pool offline")
    if node["block"]:
        parts.append(BLOCK_STATES[node["block"]["state"]])
    if node["return_state"]:
        parts.append(RETURN_STATES[node["return_state"]])
    if node["pressed_for"]:
        parts.append(f"{' and '.join(node['pressed_for'])} pressure")
    if node["ranks_last_until"]:
        parts.append(f"creates fail, last until {node['ranks_last_until'][11:16]}")
    return ", ".join(parts)


def node_summary(node: Mapping[str, Any], instances: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """`instances` are some or all of those on the node."""
    host = node["host"]
    worker = node["worker"] or {}
    metrics = node["metrics"]
    threads = metrics.get("cpu_threads")
    load = metrics.get("cpu_load_1")
    summary = {
        "name": node["name"],
        "state": describe_node_state(node),
        "scheduling": None if node["scheduling"] == "enabled" else node["scheduling"],
        "uptime": _written(host["uptime_seconds"], values.duration),
        "address": host["address"],
        "processor": _joined(host["processor"], _written(threads, lambda count: values.counted(count, "thread"))),
        "kernel": host["kernel"],
        "vcpus": _joined(_committed(node, "cpus", str), _written(load, "load {:.1f}".format)),
        "memory": _joined(
            _committed(node, "memory_mb", values.memory),
            _written(metrics.get("memory_available"), lambda size_mb: f"{values.memory(size_mb)} available"),
        ),
        "disk": _joined(
            _committed(node, "disk_gb", values.disk),
            _written(metrics.get("disk_free_gb"), lambda size_gb: f"{values.disk(size_gb)} free"),
        ),
        "guests": _guests(node, instances),
        "networks": ", ".join(worker.get("networks", ())),
        **{name: node[name] for name in _SETTINGS},
        "labels": " ".join(f"{key}={value}" for key, value in node["labels"].items()),
        "release": node["release"],
        "last_sample": _written(node["sample_age_seconds"], lambda age: f"{values.duration(age)} ago") or "none",
        "not_measured": node["failed_collectors"],
    }
    return {name: value for name, value in summary.items() if value or (name == "max_instances" and value == 0)}


def _written(figure: object, write: Callable[[Any], str]) -> str | None:
    """A node may send any value as a metric."""
    return write(figure) if isinstance(figure, int | float) else None


def _joined(*parts: str | None) -> str:
    return ", ".join(part for part in parts if part)


def _committed(node: Mapping[str, Any], dimension: str, write: Callable[[int], str]) -> str | None:
    if not node["capacity"]:
        return None
    used = write(node["capacity"]["used"][dimension])
    limit = node["capacity"]["limit"][dimension]
    return f"{used} committed" if limit is None else f"{used} of {write(limit)} committed"


def _guests(node: Mapping[str, Any], instances: Sequence[Mapping[str, Any]]) -> str:
    if not instances:
        return "none"
    names = sorted((qualified(instance["namespace"], instance["name"]) for instance in instances), key=natural_key)
    total = max(len(names), node["capacity"]["used"]["instances"] if node["capacity"] else 0)
    return f"{total}: {abridge(names, len(names), total=total)}"
