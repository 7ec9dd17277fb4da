"""Changes to namespaces, keys and node tokens apply once and report success when a COMMIT reply is lost."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_tokens
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.model.access.actor import FLEET
from tests.support.databases.error_injection import Injector, lost
from tests.support.ledger import fleet_setup

KEY = "ci"
DAY_US = 86_400 * 1_000_000


@dataclass(frozen=True, slots=True)
class Act:
    """`do` acts on the named object, `message` is its event, and `so` checks that a result is a success."""

    message: str
    do: Callable[[Database, str], Any]
    so: Callable[[Any], bool]


def make_key(db: Database, name: str) -> Any:
    return namespace_keys.create_key(db, name, "new", namespace_keys.KeySecret("fresh"), by="test")


def rotate(db: Database, name: str, grace_us: int = 0) -> Any:
    return namespace_keys.rotate_key(
        db, name, KEY, namespace_keys.KeySecret("fresh"), grace_us=grace_us, same_lifetime=True, by="test"
    )


ACTS = {
    "namespace made": Act("namespace created", lambda db, name: namespaces.create(db, f"{name}-2", by="test"), bool),
    "namespace deleted": Act("namespace deleted", lambda db, name: namespaces.delete(db, name, by="test"), bool),
    "key made": Act("key created", make_key, lambda made: made.name == "new"),
    "key rotated": Act("key rotated", rotate, lambda made: made.former_ends_at_us is None),
    "key rotated with a grace": Act(
        "key rotated", lambda db, name: rotate(db, name, DAY_US), lambda made: made.former_ends_at_us is not None
    ),
    "key deleted": Act("key deleted", lambda db, name: namespace_keys.delete_key(db, name, KEY, by="test"), bool),
    "token made": Act(
        "node token made",
        lambda db, name: node_tokens.store(db, name, "fresh", by="test"),
        lambda made: made.created_at_us > 0,
    ),
    "token revoked": Act("node token revoked", lambda db, name: node_tokens.revoke(db, name, by="test"), bool),
}


def prepare(db: Database, name: str) -> str:
    """A namespace with a key, and a node with a token, both of this name; their events are deleted."""
    namespaces.create(db, name, by=FLEET)
    namespace_keys.create_key(db, name, KEY, namespace_keys.KeySecret("first"), by=FLEET)
    fleet_setup.node(db, name, cpus=1)
    node_tokens.store(db, name, "first", by="")
    fleet_setup.execute(db, "DELETE FROM events")
    return name


@pytest.mark.parametrize("after", [False, True], ids=["not-carried-out", "carried-out"])
@pytest.mark.parametrize("what", ACTS)
def test_action_with_lost_commit_reply_succeeds_once(
    maria: Database,
    injector: Injector,
    what: str,
    after: bool,
) -> None:
    act = ACTS[what]
    rehearsed = prepare(maria, "rehearsed")
    commit = injector.commit_step(lambda: act.do(maria, rehearsed))
    name = prepare(maria, "struck")

    with injector.at(commit, lost(after=after)):
        answer = act.do(maria, name)

    assert injector.struck
    assert act.so(answer), answer
    assert len(fleet_setup.events_of(maria, act.message)) == 1
