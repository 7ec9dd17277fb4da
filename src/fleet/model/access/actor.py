"""The author of a change, and the names of fleet's own parts."""

from typing import Final, NewType

Actor = NewType("Actor", str)
"""`NAMESPACE/KEY`, `NAMESPACE/person:NAME`, `node:NAME`, `ctl:USER@HOST`, or the name of a part of fleet."""

ACTOR_CHARACTERS_MAX: Final = 255

FLEET: Final = Actor("fleet")  # what it observes, and what it repairs without a request
RECOVERY: Final = Actor("recovery")  # automatic fencings and evacuations, restarts, and the return of a node
SCHEDULE: Final = Actor("schedule")  # the snapshots of a policy, and their rotation
RECONCILER: Final = Actor("reconciler")  # removes what has expired
TIMER: Final = Actor("timer")  # starts a rebalance or a relief
MAINTENANCE: Final = Actor("maintenance")  # tells a tenant why its guest was stopped
PROVIDER: Final = Actor("provider")  # registers the nodes that were ordered
SIGN_IN: Final = Actor("sign-in")  # ends a session for which the identity provider no longer vouches
UPGRADE: Final = Actor("upgrade")
UNKNOWN: Final = Actor("")  # of a row from before authors were stored, and of a preview

_ROUTINE: Final = frozenset({FLEET, RECOVERY, SCHEDULE, UNKNOWN})


def is_routine(actor: Actor) -> bool:
    """Whether fleet began this work itself. Its events are so many that they stay out of the audit log."""
    return actor in _ROUTINE
