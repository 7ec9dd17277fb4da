"""The console of a guest: its log lies on its node, so the API asks the node's worker for it."""

from __future__ import annotations

import codecs
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from fleet.hypervisor.contract import ConsolePart, Fault, Hypervisor, HypervisorError
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.model.lifecycle import InstanceState, Origin
from fleet.services.context import Context
from fleet.services.instances.operation_requests import require_machine

LIMIT_DEFAULT: Final = 65_536
LIMIT_MAX: Final = 262_144
KEPT_BYTES: Final = 1024**2
"""So much of its text goes along with a guest that migrates."""


@dataclass(frozen=True, slots=True)
class ConsoleText:
    """Part of a console's log; `next_offset` is where to go on."""

    text: str
    next_offset: int


def read_console(ctx: Context, instance: InstanceView, offset: int, limit: int) -> ConsoleText:
    """Return at most `limit` bytes of the log as text, from `offset` on; a negative one counts from the end.

    Raises:
        Conflict: there is no console.
        WorkerUnavailable, QueueUnavailable: the node's worker could not be asked.
    """
    require_machine(instance)
    if instance.origin is Origin.ADOPTED:
        raise Conflict("fleet keeps no console log of an adopted guest; use `virsh console`", state=str(instance.state))
    exists = instance.node and instance.state is not InstanceState.DELETED
    node = node_registry.get(ctx.database, instance.node or "") if exists else None
    if node is None:
        raise Conflict(f"the instance is in state {instance.state} and has no console", state=str(instance.state))
    if node.worker is None:
        raise Conflict(f"node {node.name} makes no real guests, so there is no console", state=str(instance.state))
    answer = ctx.ask(node.node_id, {"console": instance.uuid, "offset": offset, "limit": limit})
    if "error" in answer:
        if answer["transient"]:
            raise WorkerUnavailable(answer["error"])
        raise Conflict(answer["error"], state=str(instance.state))
    # A character whose last bytes are still missing is left for the next part.
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = decoder.decode(b64decode(answer["content"]))
    return ConsoleText(text, answer["next_offset"] - len(decoder.getstate()[0]))


def take_console(ctx: Context, uuid: str, source_id: int) -> ConsolePart:
    """Return the last part of the log that a guest left on another node.

    Raises:
        WorkerUnavailable, QueueUnavailable: that node's worker could not be asked.
    """
    content, offset = b"", -KEPT_BYTES
    while True:
        answer = ctx.ask(source_id, {"console": uuid, "offset": offset, "limit": LIMIT_MAX})
        if "error" in answer:
            raise WorkerUnavailable(answer["error"])
        part = b64decode(answer["content"])
        if not part:
            return ConsolePart(content, answer["next_offset"])
        content, offset = content + part, answer["next_offset"]


def answer_console(driver: Hypervisor, question: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the worker's answer to `read_console`."""
    try:
        part = driver.console(question["console"], question["offset"], min(question["limit"], LIMIT_MAX))
    except HypervisorError as error:
        if error.fault is not Fault.NO_SUCH_DOMAIN:
            return {"error": error.detail, "transient": error.transient}
        part = ConsolePart(b"", 0)  # its guest is still being made
    return {"content": b64encode(part.content).decode(), "next_offset": part.next_offset}
