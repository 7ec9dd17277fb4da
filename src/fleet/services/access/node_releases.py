"""A node gets work only while it runs the release of the control plane (docs/adr/0079)."""

import re
from collections.abc import Callable
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import outages, releases
from fleet.model.errors import OtherRelease, WorkerUnavailable
from fleet.queue.questions import Message
from fleet.release import RELEASE
from fleet.services.access.caller import Caller

UNNAMED: Final = "0.5.0 or earlier"  # these name no release
_RELEASE: Final = re.compile(r"[0-9][0-9A-Za-z.+-]{0,63}")


def upgrade_command(node: str) -> str:
    return f"ansible-playbook -i INVENTORY rollout.yml --limit {node}"


def admit_call(db: Database, caller: Caller, call_name: str, release: str) -> None:
    """Raise OtherRelease unless the call may run. The check of the token has read all that the usual case needs."""
    assert caller.node_id is not None
    if release == RELEASE:
        # Each daemon begins with a ping, so an upgraded node need not wait until its last refusal is old.
        if caller.node_release != RELEASE and not releases.accept(db, caller.node_id, is_start=call_name == "ping"):
            require_own(caller)
        return
    if not _RELEASE.fullmatch(release):
        release = UNNAMED
    releases.record_refusal(db, caller.node_id, caller.node, release)
    # These two have the same name in every release. Without them, stopping the daemons would look like a failure.
    if call_name == "nodes.announce_stop":
        outages.announce_stop(db, caller.node)
    elif call_name == "nodes.announce_shutdown":
        outages.announce_shutdown(db, caller.node)
    raise _refusal(caller.node, release)


def require_own(caller: Caller) -> None:
    """For the transfers of a node. They need a lease, and so follow a call that has named the release."""
    if caller.node_release is not None and caller.node_release != RELEASE:
        raise _refusal(caller.node, caller.node_release)


def ask_own(db: Database, ask: Callable[[int, Message], Message], node_id: int, question: Message) -> Message:
    """Ask a worker, unless it runs another release. Any worker may show that it lives."""
    if "ping" not in question and releases.of_node(db, node_id) not in {None, RELEASE}:
        raise WorkerUnavailable(f"the node's worker (sf-worker) does not run release {RELEASE}; upgrade the node")
    return ask(node_id, question)


def _refusal(node: str, release: str) -> OtherRelease:
    return OtherRelease(
        f"a daemon of node {node} runs release {release}, and the API runs {RELEASE}; run `{upgrade_command(node)}`"
    )
