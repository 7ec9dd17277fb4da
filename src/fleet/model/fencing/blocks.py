"""A block keeps a node that was given up away from its storage (docs/adr/0055).

| from             | to      | when                                                                       |
|------------------|---------|----------------------------------------------------------------------------|
| any              | pending | an evacuation begins, or the node is given up                              |
| none             | pending | the blocklist has an entry of this fleet that the ledger has forgotten     |
| pending          | blocked | the reconciler has read back an entry for each address                     |
| blocked          | pending | an entry is missing                                                        |
| pending          | none    | the node has returned, and never had an entry                              |
| pending, blocked | lifting | the returned node has proven its stop, or the admin confirms a removed one |
| lifting          | none    | the entries are gone                                                       |
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from fleet.model.nodes.node import NodeState


class BlockState(StrEnum):
    NONE = "none"
    PENDING = "pending"
    BLOCKED = "blocked"
    LIFTING = "lifting"


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    name: str  # of the node; for an entry of no known node, its address
    identity: str  # of one of its pools; empty if none has been online
    pools: Sequence[str]  # those that a block cuts off
    addresses: Sequence[str]  # as the node last reported them
    state: BlockState
    entries: Sequence[str]  # the addresses that have been on the blocklist since the last lift
    reason: str  # why the next state is not reached
    request_id: str
    requested_at: int | None  # None: the entry was found
    lifts: int
    revision: int  # each write raises it
    node_id: int | None
    node_state: NodeState | None
    sample_at: int | None
    read_at: int

    @property
    def is_removed(self) -> bool:
        return self.node_state in {None, NodeState.DELETED}

    @property
    def is_wanted(self) -> bool:
        return self.state in {BlockState.PENDING, BlockState.BLOCKED}

    @property
    def is_confirmed(self) -> bool:
        return self.state is BlockState.BLOCKED and set(self.addresses) <= set(self.entries)

    @property
    def is_pending(self) -> bool:
        return self.is_wanted and not self.is_confirmed

    @property
    def all_addresses(self) -> list[str]:
        return sorted({*self.addresses, *self.entries})

    def is_alive(self, max_age_seconds: int) -> bool:
        return self.sample_at is not None and self.read_at - self.sample_at < max_age_seconds * 1_000_000

    def has_returned(self, max_age_seconds: int) -> bool:
        """A node that is registered again stays `created` until the ledger knows which of its guests run."""
        is_newer = (self.sample_at or 0) > (self.requested_at or 0)
        return is_newer and self.is_alive(max_age_seconds) and self.node_state is not NodeState.CREATED
