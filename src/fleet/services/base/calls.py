"""Declaring a node call, and running it in this process.

Every call must be safe to repeat. Only nodes of the same release make it, so its name and its parameters may change.
The exceptions are the names that `access/node_releases.py` compares.
"""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Concatenate, Final, Generic, ParamSpec, Protocol, TypeVar

from pydantic import BaseModel, Field, TypeAdapter, create_model

from fleet.model.errors import Forbidden

if TYPE_CHECKING:
    from fleet.ledger.db.database import Database
    from fleet.services.base.context import Context

P = ParamSpec("P")
R = TypeVar("R")
Id = Annotated[str, Field(pattern="^[0-9a-f-]{36}$")]


class NodeCallLane(Enum):
    """Each lane has its own threads in the API and its own timeout on the node."""

    HEARTBEAT = auto()
    NORMAL = auto()
    SLOW = auto()  # the call waits for another node, or searches for a placement
    POLL = auto()  # repeated by every operation that waits, so one tenant can cause many
    STORE = auto()  # the call uses SNAPSHOTS_PATH, which may hang; an evacuation must not queue behind it


class ControlPlane(Protocol):
    def call(self, call: "NodeCall[P, R]", /, *args: P.args, **kwargs: P.kwargs) -> R: ...


@dataclass(frozen=True, slots=True)
class NodeScope:
    """The ledger as one node may use it. Without a node, the caller serves simulated nodes and may act for any."""

    db: "Database"
    context: "Context | None" = None  # sf-resources has none
    node: str = ""
    node_id: int | None = None

    @property
    def ctx(self) -> "Context":
        assert self.context is not None
        return self.context

    def allows(self, node: str | int | None) -> bool:
        """Whether the caller may act for the node with this name or id."""
        return not self.node or node in {self.node, self.node_id}

    def require(self, *nodes: str | int | None) -> None:
        if not all(map(self.allows, nodes)):
            raise Forbidden(f"the token of node {self.node} cannot act for another node")

    def call(self, call: "NodeCall[P, R]", /, *args: P.args, **kwargs: P.kwargs) -> R:
        return call.run(self, *args, **kwargs)


@dataclass(frozen=True)
class NodeCall(Generic[P, R]):
    name: str
    lane: NodeCallLane
    run: Callable[Concatenate[NodeScope, P], R]
    signature: inspect.Signature  # without the scope

    @cached_property
    def arguments(self) -> type[BaseModel]:
        fields: dict[str, Any] = {
            name: (parameter.annotation, ... if parameter.default is parameter.empty else parameter.default)
            for name, parameter in self.signature.parameters.items()
        }
        return create_model(self.name, **fields)

    @cached_property
    def result(self) -> TypeAdapter[R]:
        return TypeAdapter(self.signature.return_annotation)


CALLS: Final[dict[str, NodeCall[..., Any]]] = {}


def node_call(
    name: str, lane: NodeCallLane = NodeCallLane.NORMAL
) -> Callable[[Callable[Concatenate[NodeScope, P], R]], NodeCall[P, R]]:
    """Offer a function to nodes. Annotations validate its arguments; it must check them against the scope."""

    def register(run: Callable[Concatenate[NodeScope, P], R]) -> NodeCall[P, R]:
        assert name not in CALLS
        signature = inspect.signature(run)
        call = NodeCall(name, lane, run, signature.replace(parameters=list(signature.parameters.values())[1:]))
        CALLS[name] = call
        return call

    return register


@node_call("ping")
def ping(scope: NodeScope) -> None:
    """Succeeds if the API can verify the node's token."""


@node_call("nodes.ids", NodeCallLane.HEARTBEAT)  # the loop that feeds the watchdog waits for it
def node_ids(scope: NodeScope, backend: str | None = None) -> dict[str, int]:
    """Return the ids of the nodes that the caller may act for, by name."""
    from fleet.ledger.nodes import node_names  # noqa: PLC0415 - sf-resources starts sooner without the ledger

    return node_names.ids(scope.db, backend=backend) if scope.node_id is None else {scope.node: scope.node_id}
