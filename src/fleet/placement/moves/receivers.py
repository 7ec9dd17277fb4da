"""Which nodes can take a guest from another node, whatever their load. Every move and every plan of moves asks here.

| way     | the guest                         | the receiver                                                 |
|---------|-----------------------------------|--------------------------------------------------------------|
| migrate | is sent by its node               | can be migrated to, and is simulated only if the source is   |
| rebuild | gets a new disk                   | is simulated like the source, or has a worker                |
| restart | boots from its disk               | could rebuild it, and shares the pools of its disks          |
| place   | is only placed; its owner runs it | has no worker, and is simulated only if the source is        |

After a loss, a disk *survives* if another node has the shared storage of its pool, even offline. A guest restarts if
all its disks survive. However it comes back, its receiver must reach every disk that survives.
"""

from collections.abc import Collection, Iterable
from enum import Enum, auto

from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.node import NodeAbilities


class Way(Enum):
    MIGRATE = auto()
    REBUILD = auto()
    RESTART = auto()
    PLACE = auto()


def can_receive(source: NodeAbilities, node: NodeAbilities, way: Way, surviving: Collection[str] = ()) -> bool:
    if way is Way.MIGRATE:
        group = migration_group(source)
        return group is not None and group == migration_group(node)
    if way is Way.PLACE:
        return not node.has_worker and node.is_simulated is source.is_simulated
    if way is Way.RESTART and not surviving:
        surviving = (DEFAULT_POOL,)
    if surviving and not reachable_pools(source, node).issuperset(surviving):
        return False
    return node.is_simulated if source.is_simulated else node.has_worker


def receivers(
    source: NodeAbilities, nodes: Collection[NodeAbilities], way: Way, surviving: Collection[str] = ()
) -> list[str]:
    """Return the names of the other nodes that can receive the guest, sorted."""
    others = (node for node in nodes if node.node_id != source.node_id)
    return sorted(node.name for node in others if can_receive(source, node, way, surviving))


def way_after_loss(source: NodeAbilities, *, is_shared: bool) -> Way:
    """Return how a guest of a dead node gets to another. `is_shared`: all its disks survive."""
    if not source.has_worker and not source.is_simulated:
        return Way.PLACE
    return Way.RESTART if is_shared else Way.REBUILD


def migration_group(node: NodeAbilities) -> int | None:
    """Guests can migrate between the nodes of one group. None: they can neither leave nor arrive."""
    return None if node.endpoint is None else int(node.is_simulated)


def mounts_of(node: NodeAbilities) -> frozenset[tuple[str, str]]:
    """Return the node's shared pools, `default` too. Two nodes with an equal entry see the same disks."""
    return node.shared_pools | {(DEFAULT_POOL, node.storage)} if node.storage else node.shared_pools


def reachable_pools(source: NodeAbilities, node: NodeAbilities) -> frozenset[str]:
    """Return the pools of the source whose disks the node sees too."""
    return frozenset(pool for pool, _ in mounts_of(source) & mounts_of(node))


def surviving_pools(source: NodeAbilities, nodes: Iterable[NodeAbilities], pools: Iterable[str]) -> frozenset[str]:
    """Return those of a guest's pools that some other node reaches."""
    reached = (reachable_pools(source, node) for node in nodes if node.node_id != source.node_id)
    return frozenset[str]().union(*reached).intersection(pools)
