"""Replicas that can only wait after the loss of their node, because their siblings hold all their destinations.

Of the siblings in docs/adr/0049, only those count that can stand in for the guest: it has the tags that it avoids in
them, or they avoid it too. A guest that merely keeps away from others may be the only one of its service.
"""

from collections.abc import Collection
from typing import Final

from fleet.model.scheduling.rules import Operator, Rule
from fleet.placement.columns import Mask
from fleet.placement.instances import InstanceRecord
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import Guest, GuestsByNode, Place, with_links

HELD_BY_SIBLINGS: Final = "its siblings hold all its destinations"


def would_wait(destinations: Destinations, guest: Guest, not_running: Collection[str] = ()) -> bool:
    """`not_running` are uuids. Free room does not matter: no amount of it would give the guest a destination."""
    guests_by_node = destinations.guests_by_node
    if guest.moving_to or guests_by_node.why_left(guest):
        return False
    siblings = _siblings(guests_by_node, guest)
    if not siblings:
        return False
    frame = destinations.frame
    inactive = frame.inactive()
    down = {
        place
        for place in siblings
        if place.uuid in not_running or place.node == guest.home or inactive[frame.nodes.index[place.node]]
    }
    possible = destinations.when_empty(guest) & _satisfying(destinations, guest, ignored=siblings)
    not_held = possible & _satisfying(destinations, guest, ignored=down)
    return bool(possible.any()) and not not_held.any()


def _siblings(guests_by_node: GuestsByNode, guest: Guest) -> set[Place]:
    siblings = set()
    for link in guest.needs.avoided:
        for place in guests_by_node.matching(link.tags, guest.namespace):
            other = next((other for other in guests_by_node.guests[place.node] if other.uuid == place.uuid), None)
            if other is None or other.uuid == guest.uuid or not other.matches(link, guest.namespace):
                continue
            if any(guest.matches(avoided, guest.namespace) for avoided in (link, *other.needs.avoided)):
                siblings.add(place)
    return siblings


def _satisfying(destinations: Destinations, guest: Guest, ignored: Collection[Place]) -> Mask:
    """Return the nodes on which the guest's rules hold without the `ignored`. A mate that it requires comes along."""
    guests_by_node = destinations.guests_by_node
    mates = [mate for mate in guests_by_node.guests[guest.home] if mate.uuid != guest.uuid]

    def holds(link: Rule) -> bool | None:
        has_mate = link.operator is Operator.HAS and any(mate.matches(link, guest.namespace) for mate in mates)
        return True if has_mate else None

    neighbours = [
        InstanceRecord(uuid=f"{place.uuid} on {place.node}", namespace=guest.namespace, node=place.node, tags=tags)
        for link in guest.needs.links
        for place, tags in guests_by_node.matching(link.tags, guest.namespace).items()
        if place.uuid != guest.uuid and place not in ignored
    ]
    return destinations.satisfying(with_links(guest.needs.rules, holds), guest.namespace, neighbours)
