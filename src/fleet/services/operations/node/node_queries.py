"""Questions to a node's worker: a guest's console log and UEFI variables, the domains, and whether it is alive."""

import codecs
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from enum import Enum, auto
from typing import Final, TypeVar

from pydantic import Base64Bytes, BaseModel, Field, ValidationError

from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records.instances import InstanceView
from fleet.model.console.console_log import ConsolePart
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import Conflict, WorkerSilent, WorkerUnavailable
from fleet.model.lifecycle import InstanceState, Origin
from fleet.model.nodes.node import NodeState
from fleet.queue.questions import MALFORMED, Message
from fleet.services.base.context import Context, NodeAccess
from fleet.services.operations.obstacles import require_machine
from fleet.storage.firmware_state import PACKED_VARIABLES_BYTES_MAX

LIMIT_DEFAULT: Final = 65_536
LIMIT_MAX: Final = 262_144
KEPT_BYTES: Final = 1024**2  # of the log of a migrating guest
PAGES_MAX: Final = 256
ERROR_CHARACTERS_MAX: Final = 1000

Answer = TypeVar("Answer", bound=BaseModel)


class _ConsoleAnswer(BaseModel, defer_build=True):
    content: Base64Bytes
    next_offset: int = Field(ge=0, lt=2**63)


class _VariablesAnswer(BaseModel, defer_build=True):
    packed: Base64Bytes


class _DisksAnswer(BaseModel, defer_build=True):
    names: frozenset[str]


class DefinitionAnswer(BaseModel, defer_build=True):
    xml: str
    host_boot_id: str


class _DomainsAnswer(BaseModel, defer_build=True):
    domains: list[Domain]
    has_more: bool = False  # only if the question asks for pages


@dataclass(frozen=True, slots=True)
class ConsoleText:
    text: str
    next_offset: int


def read_console(ctx: Context, instance: InstanceView, offset: int, limit: int) -> ConsoleText:
    """Return at most `limit` bytes of the log as text. A negative `offset` counts from the end."""
    require_machine(instance)
    state = str(instance.state)
    if instance.origin is Origin.ADOPTED:
        raise Conflict("fleet keeps no console log of an adopted guest; use `virsh console`", state=state)
    exists = instance.node and instance.state is not InstanceState.DELETED
    node = node_registry.get(ctx.database, instance.node or "") if exists else None
    if node is None:
        raise Conflict(f"the instance is in state {instance.state} and has no console", state=state)
    if node.worker is None:
        raise Conflict(f"node {node.name} makes no real guests, so there is no console", state=state)
    question = {"console": instance.uuid, "offset": offset, "limit": limit}
    answer = ask_node(ctx, node.node_id, question, _ConsoleAnswer, state=state)
    # A character whose last bytes are still missing is left for the next part.
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = decoder.decode(answer.content[:limit])
    return ConsoleText(text, answer.next_offset - len(decoder.getstate()[0]))


def take_console(ctx: Context, uuid: str, source_id: int) -> ConsolePart:
    """Fetch the end of the log that a migrated guest left on its source."""
    content = b""
    offset = -KEPT_BYTES
    for _ in range(2 * KEPT_BYTES // LIMIT_MAX):  # the source may send short parts, but not endless ones
        answer = ask_node(ctx, source_id, {"console": uuid, "offset": offset, "limit": LIMIT_MAX}, _ConsoleAnswer)
        content += answer.content[:LIMIT_MAX]
        offset = answer.next_offset
        if not answer.content:
            break
    return ConsolePart(content, offset)


def ask_variables(ctx: Context, uuid: str, source_id: int) -> bytes:
    """Fetch the packed UEFI variables of a guest that is about to leave its node."""
    packed = ask_node(ctx, source_id, {"variables": uuid}, _VariablesAnswer).packed
    if len(packed) > PACKED_VARIABLES_BYTES_MAX:
        raise Conflict(f"{MALFORMED}: the UEFI variables are too large")
    return packed


def ask_domains(ctx: NodeAccess, node_id: int, node: str) -> list[Domain]:
    """Return all domains of a node, without their requests."""
    return ask_node(ctx, node_id, {"node": node, "adopt": None, "requests": False}, _DomainsAnswer).domains


def ask_domain(
    ctx: NodeAccess, node_id: int, node: str, uuid: str, *, adopt: Mapping[str, str] | None = None
) -> Domain | None:
    """Return one domain with its request."""
    answer = ask_node(ctx, node_id, {"node": node, "adopt": adopt, "only": uuid}, _DomainsAnswer)
    return next(iter(answer.domains), None)


def ask_definition(ctx: NodeAccess, node_id: int, node: str, uuid: str) -> DefinitionAnswer:
    return ask_node(ctx, node_id, {"node": node, "definition": uuid}, DefinitionAnswer)


def ask_whole_domains(
    ctx: NodeAccess, node_id: int, node: str, *, adopt: Mapping[str, str] | None = None, measures: bool = True
) -> list[Domain]:
    """Return all domains with their requests. Those can be large, so it answers in pages.

    With `measures`, the node reads the real sizes of the disks.
    With `adopt` (`uuid`, `name`, `namespace`), the node first marks that domain as fleet's.
    """
    page = ask_node(ctx, node_id, {"node": node, "adopt": adopt, "after": "", "disks": measures}, _DomainsAnswer)
    domains = list(page.domains)
    for _ in range(PAGES_MAX):
        if not page.has_more:
            return domains
        if not page.domains:
            break
        question = {"node": node, "adopt": None, "after": domains[-1].uuid, "disks": measures}
        page = ask_node(ctx, node_id, question, _DomainsAnswer)
        domains += page.domains
    raise WorkerUnavailable(MALFORMED)


def ask_surviving_disks(ctx: NodeAccess, node: NodeView, instance: InstanceView) -> frozenset[str]:
    """Return the names of the instance's disks that the node sees."""
    disks = [asdict(disk) for disk in instance.disks]
    question = {"node": node.name, "surviving_disks": instance.uuid, "disks": disks}
    return ask_node(ctx, node.node_id, question, _DisksAnswer).names


def worker_answers(ctx: Context, node: NodeView) -> bool:
    """Whether the worker is alive, even if its hypervisor hangs. Raises QueueUnavailable if Redis fails."""
    if node.worker is None:  # one worker answers for many simulated nodes, whatever their state
        return False
    question = {"ping": True, "node": node.name, "answer_seconds": ctx.configuration().pace.ping_seconds}
    try:
        ctx.ask(node.node_id, question)
    except WorkerUnavailable as error:
        return not isinstance(error, WorkerSilent)  # a malformed answer is a sign of life too
    return True


class Copy(Enum):
    """What one end of a migration has of the guest."""

    ABSENT = auto()
    PAUSED = auto()  # unfinished
    COMPLETE = auto()
    UNKNOWN = auto()


def domains_if_answering(ctx: Context, node_id: int) -> list[Domain] | None:
    (node,) = observed_domains.nodes(ctx.database, [node_id])
    if node.state == NodeState.MISSING:  # a question would delay all tasks until it times out
        return None
    try:
        return ask_domains(ctx, node.node_id, node.name)
    except (WorkerUnavailable, Conflict):
        return None


def copy_on(ctx: Context, node_id: int, uuid: str) -> Copy:
    """Ask one end of a migration, because the copy may have finished just before the other end died."""
    domains = domains_if_answering(ctx, node_id)
    if domains is None:
        return Copy.UNKNOWN
    domain = next((domain for domain in domains if domain.uuid == uuid), None)
    if domain is None:
        return Copy.ABSENT
    # A stopped guest also arrives paused, but libvirt defines only a complete copy.
    is_paused = domain.state in {DomainState.PAUSED, DomainState.MIGRATING_IN}
    return Copy.PAUSED if is_paused and not domain.is_defined else Copy.COMPLETE


def ask_node(ctx: NodeAccess, node_id: int, question: Message, form: type[Answer], **extra: str) -> Answer:
    answer = ctx.ask(node_id, question)
    if "error" in answer:
        error = str(answer["error"])[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        raise WorkerUnavailable(error) if answer.get("transient") else Conflict(error, **extra)
    try:
        return form.model_validate(answer)
    except ValidationError:
        raise WorkerUnavailable(MALFORMED) from None
