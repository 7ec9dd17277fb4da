"""For tests that take written steps and look at the world in between."""

from fleet.ledger.records import instances
from tests.overlap.runs import take
from tests.overlap.settling import settle

# Instance `a` runs on n1 with data disks, and n2 is empty.
ONE_GUEST = "node n1 4; pool n1; create_with_disks a; run n1 a.create; node n2 4; pool n2"


def do(world, lines):
    for line in filter(str.strip, lines.split(";")):
        take(world, line)


def recover(world):
    """All nodes and storages return, and the work ends."""
    for name, node in world.nodes.items():
        take(world, f"regain_storage {name}")
        if not node.host.is_on:
            take(world, f"power_on {name}")
    settle(world)


def latest(world, name):
    """Return the row of the newest operation with a name such as `a.stop`."""
    rows = world.operations("pending", "running", "done", "failed", "cancelled")
    return [row for row in rows if row["name"] == name][-1]


def instance(world, name="a"):
    return instances.get(world.db, world.uuids[name])


def guest(world, node="n1", name="a"):
    return world.nodes[node].host.guests.get(world.uuids[name])
