"""The instances that a decision can see."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Self

from fleet.model.admission import Charge
from fleet.model.resources import Amounts

NOTHING = Amounts()


@dataclass(frozen=True, slots=True)
class InstanceRecord:
    """An instance and its charges. Amounts include the overhead.

    `node` holds the primary charge, `incoming_node` that of a move in progress. Without `charge_age_seconds`, the
    node's sample includes the charge unless it is a draft.
    """

    uuid: str
    namespace: str = ""
    node: str | None = None
    incoming_node: str | None = None
    tags: Mapping[str, str] = field(default_factory=dict)
    amounts: Amounts = NOTHING
    incoming: Amounts | None = None
    grown_memory_mb: int = 0
    grown_disk_gb: int = 0
    sleepy: bool = False
    terminating: bool = False
    draft: bool = False
    charge_age_seconds: Decimal | None = None

    @classmethod
    def of_charges(
        cls,
        charges: Iterable[Charge],
        *,
        tags: Mapping[str, str],
        terminating: bool,
        name_of: Callable[[int], str | None],
        now_us: int,
    ) -> Self:
        held = {charge.role: charge for charge in charges}
        primary, incoming = held.get("primary"), held.get("incoming")
        first = primary or incoming
        assert first is not None, "an instance has at least one charge"
        return cls(
            uuid=first.instance_uuid,
            namespace=first.namespace,
            node=None if primary is None else name_of(primary.node_id),
            incoming_node=None if incoming is None else name_of(incoming.node_id),
            tags=tags,
            amounts=first.amounts,
            incoming=None if incoming is None or incoming.amounts == first.amounts else incoming.amounts,
            grown_memory_mb=first.grown.memory_mb,
            grown_disk_gb=first.grown.disk_gb,
            sleepy=first.sleepy,
            terminating=terminating,
            draft=first.settled_at_us is None or first.settled_at_us > now_us,
            charge_age_seconds=Decimal(max(0, now_us - first.placed_at_us)) / 1_000_000,
        )

    def nodes(self) -> Iterator[str]:
        """Yield the nodes on which it counts as a neighbour. A moving instance counts on both."""
        if self.node is not None:
            yield self.node
        if self.incoming_node is not None and self.incoming_node != self.node:
            yield self.incoming_node

    def held(self) -> Iterator[tuple[str, Amounts]]:
        """Yield each node that holds a charge of this instance, with the amounts held there."""
        if self.node is not None:
            yield self.node, self.amounts
        if self.incoming_node is not None and self.incoming_node != self.node:
            yield self.incoming_node, self.amounts if self.incoming is None else self.incoming
