"""Compare the service's state with the driver's own records. An unreadable value is a fault, never a pass."""

import threading
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from fleet.client import Client
from fleet.model.capacity.resources import Amounts
from fleet.simulation.scenario import NodeSpec

RESOURCE_PREFIXES: Final = {"cpus": "cpu", "memory_mb": "ram", "disk_gb": "disk"}  # in `/admin/resources`


def oversold_nodes(per_node: Mapping[str, Any], placed: Mapping[str, Amounts]) -> Iterator[str]:
    """Find nodes where the ledger or the driver's sum exceeds a limit."""
    for name, node in sorted(per_node.items()):
        if not node["cpu_committed_row_present"]:
            continue
        for dimension, prefix in RESOURCE_PREFIXES.items():
            used = max(node[f"{prefix}_committed"], getattr(placed.get(name, Amounts()), dimension))
            limit = node[f"{prefix}_limit"]
            if limit is not None and used > limit:
                yield f"{name} is oversold: {used} {dimension} committed, the limit is {limit}"


def lost_instances(instances: Mapping[str, Any], live: Collection[str], deleted: Collection[str]) -> Iterator[str]:
    states = {uuid: instance["state"] for uuid, instance in instances.items()}
    for uuid in live:
        if states.get(uuid) in {None, "error", "deleted"}:
            yield f"instance {uuid} was placed and is {states.get(uuid, 'missing')}"
    for uuid in deleted:
        if states.get(uuid) not in {None, "deleted"}:
            yield f"instance {uuid} was deleted and is {states[uuid]}"


def oversold_gpus(nodes: Sequence[Any], instances: Mapping[str, Any], requested: Mapping[str, int]) -> Iterator[str]:
    """Compare the GPUs of `nodes` with their instances. A failed instance holds none, and counts as lost."""
    names = {node["name"] for node in nodes}
    held = {
        key: instance["gpu_uuids"]
        for key, instance in instances.items()
        if instance["node"] in names and instance["state"] != "error"
    }
    reported = Counter(gpu["uuid"] for node in nodes for gpu in node["gpus"])
    yield from (f"GPU {gpu} is reported by {count} nodes" for gpu, count in reported.items() if count > 1)
    holders: dict[str, str] = {}
    for uuid, gpus in held.items():
        if uuid in requested and requested[uuid] != len(gpus):
            yield f"instance {uuid} asked for {requested[uuid]} GPUs and holds {len(gpus)}"
        for gpu in gpus:
            if gpu in holders:
                yield f"GPU {gpu} is bound twice: to instance {holders[gpu]} and to instance {uuid}"
            elif gpu not in reported:
                yield f"GPU {gpu} of instance {uuid} is reported by no node"
            holders[gpu] = uuid
    for node in nodes:
        if node["gpu_count_used"] > node["gpu_count"]:
            yield f"{node['name']} is oversold: {node['gpu_count_used']} GPUs bound of {node['gpu_count']}"
        for gpu in node["gpus"]:
            if gpu["bound_to"] in held and gpu["uuid"] not in held[gpu["bound_to"]]:
                yield f"GPU {gpu['uuid']} is bound to instance {gpu['bound_to']}, which holds others"


class GpuTracker:
    """Detects a GPU of `nodes` that two instances hold during the run. Thread-safe.

    An instance holds its GPUs here from its placement until its delete is sent, so never longer than in the service.
    """

    def __init__(self, client: Client, nodes: Sequence[NodeSpec]) -> None:
        self.nodes = {node.name for node in nodes}
        self.total = sum(node.gpus for node in nodes)
        self.faults: list[str] = []
        self._client = client
        self._holders: dict[str, str] = {}  # instance by GPU
        self._held: dict[str, list[str]] = {}
        self._peak = 0
        self._lock = threading.RLock()

    def take_peak(self) -> int:
        """Return the most GPUs held since the last call."""
        with self._lock:
            peak = self._peak
            self._peak = len(self._holders)
            return peak

    def record(self, uuid: str, requested: int) -> None:
        answer = self._client.send("GET", f"/instances/{uuid}")
        if answer.ok and answer.body["node"] not in self.nodes:
            return
        if answer.ok and len(answer.body["gpu_uuids"]) == requested:
            with self._lock:
                self._bind(uuid, answer.body["gpu_uuids"])
        else:
            found = f"holds {len(answer.body['gpu_uuids'])}" if answer.ok else "cannot be read"
            self.faults.append(f"instance {uuid} asked for {requested} GPUs and {found}")

    def release(self, uuid: str) -> None:
        with self._lock:
            for gpu in self._held.pop(uuid, ()):
                if self._holders.get(gpu) == uuid:
                    del self._holders[gpu]

    def _bind(self, uuid: str, gpus: list[str]) -> None:
        self.release(uuid)
        conflicts = {self._holders[gpu]: gpu for gpu in gpus if gpu in self._holders}
        self._held[uuid] = gpus
        self._holders |= dict.fromkeys(gpus, uuid)
        self._peak = max(self._peak, len(self._holders))
        for other, gpu in conflicts.items():
            # The previous holder may have failed or moved.
            answer = self._client.send("GET", f"/instances/{other}")
            now = answer.body["gpu_uuids"] if answer.ok else [gpu]
            if answer.ok and (answer.body["state"] == "error" or answer.body["node"] not in self.nodes):
                self.release(other)
            elif set(now).isdisjoint(gpus) and len(now) == len(self._held.get(other, ())):
                self._bind(other, now)
            else:
                self.faults.append(f"GPU {gpu} is bound twice: to instance {other} and to instance {uuid}")
