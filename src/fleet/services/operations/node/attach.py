"""Sessions with a guest's serial port or screen. They change nothing in the ledger, so they are no operations."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Final

from pydantic import BaseModel

from fleet.ledger.nodes import node_registry
from fleet.ledger.records import events
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.actor import Actor
from fleet.model.access.permissions import Permission
from fleet.model.console.display import PROBLEMS, NoScreen
from fleet.model.console.screen_limits import OPEN_SCREEN_SECONDS
from fleet.model.errors import Conflict, DatabaseUnavailable, QueueUnavailable, RateLimited
from fleet.model.lifecycle import SLEEPING, InstanceState
from fleet.queue.console import ConsoleChannel, Ending, SessionEnded, SessionKind
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.operations.node.node_queries import ask_node
from fleet.services.operations.obstacles import require_machine

FORBIDDEN: Final = "the API's Redis account may not subscribe to consoles; an operator must give it `+subscribe`"
SCREENS_OF_NAMESPACE_MAX: Final = 16  # in the whole cluster; each can hold one window of Redis's memory
SCREENS_WITH_REPLACED_MAX: Final = 2 * SCREENS_OF_NAMESPACE_MAX  # a replaced screen counts until its API has closed it
SCREEN_ANSWER_SECONDS: Final = OPEN_SCREEN_SECONDS + 3  # so that the worker can report a hung QEMU
_START_EVENTS: Final = {
    SessionKind.SERIAL: "console attached",
    SessionKind.SCREEN: "screen opened",
    SessionKind.SCREENSHOT: "screenshot taken",
    SessionKind.KEYS: "keys sent",
}
_END_EVENTS: Final = {SessionKind.SERIAL: "console detached", SessionKind.SCREEN: "screen closed"}


class _AttachAnswer(BaseModel, defer_build=True):
    limit: str | None = None  # the one that the node has reached
    no_screen: NoScreen | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Attachment:
    kind: SessionKind
    session: str
    instance: InstanceView
    by: Actor
    channel: ConsoleChannel
    began: float  # monotonic


def attach(
    ctx: Context, caller: Caller, instance: InstanceView, kind: SessionKind = SessionKind.SERIAL, **details: int
) -> Attachment:
    """Open a session and audit it. `details` join the question to the node's worker.

    The caller must close the channel, and end a console or a screen with `detach`.
    """
    node_id = _node_of_running_guest(ctx, instance, kind)
    session = ctx.new_uuid()
    with _queue_errors():
        channel = ctx.open_console(node_id, session, kind)
    attachment = Attachment(
        kind=kind, session=session, instance=instance, by=caller.by, channel=channel, began=ctx.elapsed()
    )
    question = {
        str(kind): instance.uuid,
        "session": session,
        "node_id": node_id,
        "namespace": caller.namespace,
        "may_exceed": caller.may(Permission.EXCEED_LIMITS),
        **details,
    }
    state = str(instance.state)
    with ExitStack() as on_error:
        on_error.callback(channel.close, Ending.DETACHED)
        if kind is SessionKind.SCREEN:
            _count_screen(channel, caller, instance)
            question["answer_seconds"] = SCREEN_ANSWER_SECONDS
        answer = ask_node(ctx, node_id, question, _AttachAnswer, state=state)
        if answer.limit is not None:
            retry_after_seconds = None if kind in _END_EVENTS else 1  # the other sessions end by themselves
            raise RateLimited(f"{answer.limit}, which is the limit", retry_after_seconds=retry_after_seconds)
        if answer.no_screen is not None:
            raise Conflict(PROBLEMS[answer.no_screen], state=state, cause=str(answer.no_screen))
        _audit(ctx, attachment, _START_EVENTS[kind])
        on_error.pop_all()
    return attachment


def detach(ctx: Context, attachment: Attachment, ending: Ending) -> None:
    """Audit the end of a session whose channel is closed. If the database is away, only the log has it."""
    facts = {"reason": str(ending), "seconds": round(ctx.elapsed() - attachment.began)}
    closed = _END_EVENTS[attachment.kind]
    try:
        _audit(ctx, attachment, closed, **facts)
    except DatabaseUnavailable:
        payload = {"session": attachment.session, "by": attachment.by, **facts}
        events.log_only("instance", attachment.instance.uuid, closed, payload)


def _count_screen(channel: ConsoleChannel, caller: Caller, instance: InstanceView) -> None:
    of_namespace = f"screens:{caller.namespace}"
    of_guest = f"{of_namespace}:{instance.uuid}"
    with _queue_errors():
        screens = channel.join(of_namespace)
        replaces_own_screen = channel.count(of_guest) > 0
        if screens > (SCREENS_WITH_REPLACED_MAX if replaces_own_screen else SCREENS_OF_NAMESPACE_MAX):
            raise RateLimited(f"the namespace has {SCREENS_OF_NAMESPACE_MAX} screens open, which is the limit")
        channel.join(of_guest)  # only now, or a refused screen could let another pass as its replacement


@contextmanager
def _queue_errors() -> Iterator[None]:
    try:
        yield
    except SessionEnded as error:
        problem = FORBIDDEN if error.ending is Ending.QUEUE_FORBIDS else "the queue's server did not answer"
        raise QueueUnavailable(f"{problem} ({error.detail})", public_message=problem) from error


def _node_of_running_guest(ctx: Context, instance: InstanceView, kind: SessionKind) -> int:
    require_machine(instance)
    is_serial = kind is SessionKind.SERIAL
    state = SLEEPING if instance.sleeping else str(instance.state)
    node = node_registry.get(ctx.database, instance.node) if instance.node else None
    if node is not None and node.worker is None:
        simulated = "its node is simulated and runs no real guests"
        if is_serial:
            raise Conflict(f"the instance has no serial port: {simulated}", state=state)
        raise Conflict(f"the instance has no screen: {simulated}", state=state, cause=str(NoScreen.NO_DISPLAY))
    if instance.state is InstanceState.STOPPED:
        remedy = "start it, then attach" if is_serial else "start it to use its screen"
        raise Conflict(f"the instance is {state}; {remedy}", state=state)
    if node is None or instance.state is not InstanceState.RUNNING:
        wanted = "a console to attach" if is_serial else "a screen"
        raise Conflict(f"the instance is in state {state}; only a running guest has {wanted}", state=state)
    return node.node_id


def _audit(ctx: Context, attachment: Attachment, message: str, **facts: Any) -> None:
    payload = {"session": attachment.session, "node": attachment.instance.node, **facts}
    uuid = attachment.instance.uuid
    ctx.database.unit(lambda conn: events.record(conn, "instance", uuid, message, payload, by=attachment.by))
