"""Questions about a node's domains: how control nodes ask them, and how the node's worker answers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

from fleet.hypervisor.contract import Hypervisor, HypervisorError
from fleet.ledger.db.database import Database
from fleet.model.domain import Domain
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context
from fleet.services.instances.console import answer_console
from fleet.services.runtime.configuration import Configuration


@dataclass(frozen=True, slots=True)
class ControlContext:
    """The part of `Context` that `fleet ctl` builds in order to work with nodes."""

    database: Database
    configuration: Configuration
    ask: Callable[[int, Mapping[str, Any]], Mapping[str, Any]]
    wake: Callable[[WakeUp], None]
    new_uuid: Callable[[], str]


NodeAccess = Context | ControlContext


def ask_domains(ctx: NodeAccess, node_id: int, node: str, *, adopt: Mapping[str, str] | None = None) -> list[Domain]:
    """Return all domains of a node. With `adopt` (`uuid`, `name`, `namespace`), it first marks that one as fleet's.

    Raises:
        WorkerUnavailable, QueueUnavailable: the node could not be asked.
        Conflict: its hypervisor refused.
    """
    answer = ctx.ask(node_id, {"node": node, "adopt": adopt})
    if "error" in answer:
        raise (WorkerUnavailable if answer["transient"] else Conflict)(answer["error"])
    return [Domain.from_json(domain) for domain in answer["domains"]]


def answer_question(
    drivers: Callable[[str], Hypervisor], own_node: str, question: Mapping[str, Any]
) -> Mapping[str, Any]:
    """Return a worker's answer to `ask_domains` or to a question for a console."""
    if "console" in question:
        return answer_console(drivers(own_node), question)
    driver = drivers(question["node"])
    try:
        if question["adopt"]:
            driver.adopt(**question["adopt"])
        return {"domains": [asdict(domain) for domain in driver.domains()]}
    except HypervisorError as error:
        return {"error": error.detail, "transient": error.transient}
