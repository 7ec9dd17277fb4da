"""Attaching to a guest's serial port. It changes nothing in the ledger, so it is a question and no operation."""

from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Final

from pydantic import BaseModel

from fleet.ledger.nodes import node_registry
from fleet.ledger.records import events
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, DatabaseUnavailable, QueueUnavailable, RateLimited
from fleet.model.features import Feature
from fleet.model.lifecycle import SLEEPING, InstanceState
from fleet.queue.console import ConsoleChannel, Ending, SessionEnded
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.base.features import require_feature
from fleet.services.operations.node.node_queries import ask_node
from fleet.services.operations.obstacles import require_machine

FORBIDDEN: Final = "the API's Redis account may not subscribe to consoles; an operator must give it `+subscribe`"


class _AttachAnswer(BaseModel, defer_build=True):
    limit: str | None = None  # the one that the node has reached


@dataclass(frozen=True, slots=True, kw_only=True)
class Attachment:
    session: str
    instance: InstanceView
    by: str
    channel: ConsoleChannel
    began: float  # monotonic


def attach(ctx: Context, caller: Caller, instance: InstanceView) -> Attachment:
    """Open a session and audit it. The caller must end it with `detach`."""
    node_id = _node_of_running_guest(ctx, instance)
    session = ctx.new_uuid()
    try:
        channel = ctx.open_console(node_id, session)
    except SessionEnded as error:
        problem = FORBIDDEN if error.ending is Ending.QUEUE_FORBIDS else "the queue's server did not answer"
        raise QueueUnavailable(f"{problem} ({error.detail})", public_message=problem) from error
    attachment = Attachment(session=session, instance=instance, by=caller.by, channel=channel, began=ctx.elapsed())
    question = {
        "attach": instance.uuid,
        "session": session,
        "node_id": node_id,
        "namespace": caller.namespace,
        "is_admin": caller.is_admin,
    }
    with ExitStack() as on_error:
        on_error.callback(channel.close, Ending.DETACHED)
        answer = ask_node(ctx, node_id, question, _AttachAnswer, state=str(instance.state))
        if answer.limit is not None:
            raise RateLimited(f"{answer.limit}, which is the limit")
        _audit(ctx, attachment, "console attached")
        on_error.pop_all()
    return attachment


def detach(ctx: Context, attachment: Attachment, ending: Ending) -> None:
    """Audit the end of a session whose channel is closed. If the database is away, only the log has it."""
    facts = {"reason": str(ending), "seconds": round(ctx.elapsed() - attachment.began)}
    try:
        _audit(ctx, attachment, "console detached", **facts)
    except DatabaseUnavailable:
        payload = {"session": attachment.session, "by": attachment.by, **facts}
        events.log_only("instance", attachment.instance.uuid, "console detached", payload)


def _node_of_running_guest(ctx: Context, instance: InstanceView) -> int:
    require_machine(instance)
    state = SLEEPING if instance.sleeping else str(instance.state)
    node = node_registry.get(ctx.database, instance.node) if instance.node else None
    if node is not None and node.worker is None:
        raise Conflict("the instance has no serial port: its node is simulated and runs no real guests", state=state)
    if instance.state is InstanceState.STOPPED:
        raise Conflict(f"the instance is {state}; start it, then attach", state=state)
    if node is None or instance.state is not InstanceState.RUNNING:
        raise Conflict(f"the instance is in state {state}; only a running guest has a console to attach", state=state)
    require_feature(ctx.database, node.name, Feature.ATTACH)
    return node.node_id


def _audit(ctx: Context, attachment: Attachment, message: str, **facts: Any) -> None:
    payload = {"session": attachment.session, "node": attachment.instance.node, **facts}
    uuid = attachment.instance.uuid
    ctx.database.unit(lambda conn: events.record(conn, "instance", uuid, message, payload, by=attachment.by))
