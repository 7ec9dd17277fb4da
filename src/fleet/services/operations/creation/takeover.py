"""The create that replaces an adopted guest. The client has copied its disks; `ledger/takeovers.py` has the rules."""

from dataclasses import dataclass, replace

from fleet.ledger import takeovers
from fleet.ledger.plan import Plan, Takeover
from fleet.ledger.records import instances
from fleet.ledger.records.instance_queries import identities, instance_names
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.errors import Conflict
from fleet.model.input_errors import invalid
from fleet.model.instances.identity import Identity
from fleet.model.lifecycle import Origin
from fleet.model.request import InstanceRequest
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.operations.changes.update import wake_worker
from fleet.services.operations.creation import joining
from fleet.services.operations.creation.new_instance import Created, place_new, prepare, replayed, with_image
from fleet.services.operations.engine.submit import own_instance
from fleet.services.operations.node import node_queries
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal


@dataclass(frozen=True, slots=True)
class AdoptedDefinition:
    xml: str
    host_boot_id: str
    last_start: int


def adopted_definition(ctx: Context, uuid: str) -> AdoptedDefinition:
    """Only its node knows where the guest's disks are. A file with its uuid could name any path."""
    adopted = _adopted(ctx, uuid)
    assert adopted.node_id is not None
    last_start = takeovers.last_start(ctx.database, uuid)
    answer = node_queries.ask_definition(ctx, adopted.node_id, adopted.node or "", uuid)
    return AdoptedDefinition(answer.xml, answer.host_boot_id, last_start)


def checked(ctx: Context, takeover: Takeover, request: InstanceRequest) -> tuple[InstanceView, InstanceRequest]:
    """Return the adopted instance and the request of its successor. The ledger checks again under its locks."""
    db = ctx.database
    namespace = _adopted(ctx, takeover.uuid).namespace
    if request.namespace not in {None, namespace}:
        raise invalid("instance.namespace", f"must be {namespace}, the namespace of the adopted instance")
    if request.external or request.make_room or request.wait_for_capacity_seconds:
        raise invalid("instance", "cannot have external, make_room or wait_for_capacity_seconds")
    identities.require_complete_ledger(db)
    adopted = takeovers.require_ready(db, takeover)
    instance_names.require_free(db, namespace, request.name, besides=adopted.uuid)
    _require_shut_off(ctx, adopted)
    identity = Identity(uuid=adopted.uuid, cloud_init_id=adopted.uuid)
    slots = joining.basic_filter_slots(ctx, adopted.namespace, request)
    return adopted, request.model_copy(update={"identity": identity, "basic_filters": slots})


def take_over(
    ctx: Context, takeover: Takeover, request: InstanceRequest, retry_key: RetryKey | None = None
) -> Created | Refusal:
    def make(keyed: Keyed | None) -> Created | Refusal:
        adopted, successor = checked(ctx, takeover, request)
        completed, image = with_image(ctx, adopted.namespace, successor)
        new = prepare(ctx, adopted.namespace, completed, image, keyed, by=takeover.by)
        assert adopted.node_id is not None
        # This turns its autostart off again, with which libvirt would run the guest after a boot of its host.
        marks = {"uuid": adopted.uuid, "name": adopted.name, "namespace": adopted.namespace}
        node_queries.ask_domain(ctx, adopted.node_id, adopted.node or "", adopted.uuid, adopt=marks)

        def make_plan(on: Candidate) -> Plan:
            return replace(new.plan(on), takeover=takeover)

        created = place_new(ctx, new, make_plan, replaces=adopted.uuid)
        if isinstance(created, Created):  # the domain must learn its new name
            wake_worker(ctx, instances.get(ctx.database, adopted.uuid) or adopted)
        return created

    return once(ctx.database, retry_key, make, lambda first: replayed(ctx, first))


def _adopted(ctx: Context, uuid: str) -> InstanceView:
    instance = own_instance(ctx.database, uuid, None)
    if instance.origin is not Origin.ADOPTED:
        raise Conflict(f"instance {instance.name} is not adopted: it is a full instance already", state="not_adopted")
    return instance


def _require_shut_off(ctx: Context, adopted: InstanceView) -> None:
    """The ledger learns of a `virsh start` only a moment later."""
    assert adopted.node_id is not None
    domain = node_queries.ask_domain(ctx, adopted.node_id, adopted.node or "", adopted.uuid)
    if domain is None:
        raise Conflict(f"node {adopted.node} no longer has the domain of {adopted.name}", state="no_domain")
    if domain.state is not DomainState.SHUT_OFF or domain.stopped_by == StopCause.SAVED:
        problem = f"the guest of {adopted.name} was started on node {adopted.node}"
        raise Conflict(f"{problem}; shut it down, and import it again", state="started")
