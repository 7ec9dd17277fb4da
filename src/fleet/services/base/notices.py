"""Telling a worker about a change of the ledger that none of its own operations has made."""

from fleet.queue.jobs import NOTICE, WakeUp
from fleet.services.base.context import NodeAccess


def notify(ctx: NodeAccess, node_id: int) -> None:
    """Call this after the commit. Nothing repeats a lost notice: the worker's next report shows the change too."""
    ctx.wake(WakeUp(NOTICE, node_id))
