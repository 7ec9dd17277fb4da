"""The questions about leftovers that `agent/node/leftovers.py` answers."""

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from typing import Any, Final

from pydantic import BaseModel

from fleet.ledger.nodes.pool_nodes import PoolNode
from fleet.model.disks import Disk
from fleet.model.domains.domain import Domain
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.model.nodes.node import NodeState
from fleet.model.storage.leftovers import ENTRY_NAME, UNMEASURED, Leftover, PoolEntry, PoolPage
from fleet.queue.questions import MALFORMED
from fleet.services.base.context import NodeAccess
from fleet.services.operations.node.node_queries import Answer, ask_domains, ask_node

PAGES_MAX: Final = 2000
PARALLEL_NODES: Final = 16
PARALLEL_ENTRIES: Final = 4
SLOW_ANSWER_SECONDS: Final = 20  # for a question that takes several calls to a storage cluster


class _PageAnswer(BaseModel, defer_build=True):
    page: PoolPage


class _EntryAnswer(BaseModel, defer_build=True):
    entry: PoolEntry | None


class _UserAnswer(BaseModel, defer_build=True):
    user: str | None


class _PurgeAnswer(BaseModel, defer_build=True):
    finished: bool


class _AsideAnswer(BaseModel, defer_build=True):
    path: str | None


class Inquiry:
    """The questions of one request. A node that fails raises Conflict."""

    def __init__(self, ctx: NodeAccess) -> None:
        self._ctx = ctx
        self._domains: dict[str, list[Domain]] = {}

    def page(self, node: PoolNode, pool: str, start: str) -> PoolPage:
        return self._ask(node, "list", _PageAnswer, pool=pool, start=start).page

    def whole_pool(self, node: PoolNode, pool: str) -> PoolPage:
        entries: dict[str, PoolEntry] = {}
        start = ""
        for _ in range(PAGES_MAX):
            page = self.page(node, pool, start)
            entries |= {entry.name: entry for entry in page.entries if ENTRY_NAME.fullmatch(entry.name)}
            if page.next_start is None:
                return replace(page, entries=tuple(entries.values()))
            start = page.next_start
        raise _failure(node, MALFORMED)

    def measured(self, node: PoolNode, pool: str, entries: Sequence[PoolEntry]) -> list[PoolEntry]:
        """Return the entries with their footprints, except those that have gone."""

        def measure(name: str) -> PoolEntry | None:
            answer = self._ask(node, "measure", _EntryAnswer, pool=pool, name=name, answer_seconds=SLOW_ANSWER_SECONDS)
            if answer.entry is not None and answer.entry.name != name:
                raise _failure(node, MALFORMED)
            return answer.entry

        complete = [entry for entry in entries if entry.footprint != UNMEASURED]
        names = [entry.name for entry in entries if entry.footprint == UNMEASURED]
        with ThreadPoolExecutor(PARALLEL_ENTRIES) as threads:
            return [*complete, *filter(None, threads.map(measure, names))]

    def user(self, node: PoolNode, pool: str, name: str) -> str | None:
        return self._ask(node, "user", _UserAnswer, pool=pool, name=name).user

    def purge(self, node: PoolNode, leftover: Leftover) -> bool:
        entry = {"pool": leftover.pool, "name": leftover.name, "stamp": leftover.footprint.stamp, "id": leftover.id}
        return self._ask(node, "purge", _PurgeAnswer, answer_seconds=SLOW_ANSWER_SECONDS, **entry).finished

    def set_aside(self, node: PoolNode, uuid: str, disk: Disk, suffix: str) -> str | None:
        return self._ask(node, "set_aside", _AsideAnswer, uuid=uuid, disk=asdict(disk), suffix=suffix).path

    def domains(self, nodes: Sequence[PoolNode]) -> dict[str, list[Domain]]:
        """Return the domains by node name, without the nodes that fail."""

        def ask(node: PoolNode) -> None:
            with suppress(Conflict), _asking(node):
                self._domains[node.name] = ask_domains(self._ctx, node.node_id, node.name)

        with ThreadPoolExecutor(PARALLEL_NODES) as threads:
            list(threads.map(ask, [node for node in nodes if node.name not in self._domains]))
        return {node.name: self._domains[node.name] for node in nodes if node.name in self._domains}

    def _ask(self, node: PoolNode, action: str, form: type[Answer], **arguments: Any) -> Answer:
        if not node.has_worker or not node.has_sample:
            raise _failure(node, "its daemons have not reported yet")
        with _asking(node):
            return ask_node(self._ctx, node.node_id, {"leftovers": action, "node": node.name, **arguments}, form)


@contextmanager
def _asking(node: PoolNode) -> Iterator[None]:
    if node.state is NodeState.MISSING:  # the question would only time out
        raise _failure(node, "it is missing")
    try:
        yield
    except (WorkerUnavailable, Conflict) as error:
        raise _failure(node, error.detail) from error


def _failure(node: PoolNode, reason: str) -> Conflict:
    return Conflict(f"node {node.name}: {reason}", node=node.name)
