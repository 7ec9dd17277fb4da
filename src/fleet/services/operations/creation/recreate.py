"""Bringing a deleted guest back from a snapshot. It is a create, whose request comes from the saved settings."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan
from fleet.ledger.records import images, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instance_queries import identities, instance_names
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.snapshots import saved_guests, snapshot_policies
from fleet.model.access.actor import Actor
from fleet.model.capacity.ceilings import lowered_limits
from fleet.model.errors import AddressTaken, Conflict, NameTaken
from fleet.model.instances.identity import Identity
from fleet.model.instances.stored_request import StoredRequest, only_fields
from fleet.model.nodes.node import NodeState
from fleet.model.nodes.trial_node import KIND_LABEL, is_simulated_in_trial
from fleet.model.request import PlacementRequest, parse_stored_request
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.snapshots.saved_guest import SAVED_FIELDS, SavedGuest
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.model.virtual_hardware import with_cdrom
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.disk_snapshots import catalogue
from fleet.services.operations.creation.new_instance import Created, Creation, place_new, prepare, replayed
from fleet.services.operations.creation.recreated_networks import RecreatedNetworks
from fleet.services.operations.engine.submit import TRIES_MAX
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal


@dataclass(frozen=True, slots=True)
class Recreation:
    new: Creation
    not_restored: list[str]  # each names a setting, and says why


@dataclass(frozen=True, slots=True)
class Recreated:
    created: Created
    name: str
    not_restored: list[str]


def recreate(
    ctx: Context,
    snapshot: DiskSnapshot,
    *,
    name: str | None = None,
    may_name_addresses: bool,
    retry_key: RetryKey | None = None,
    by: Actor,
) -> Recreated | Refusal:
    """`name` replaces the instance's own, which another instance may have by now."""

    def make(keyed: Keyed | None) -> Recreated | Refusal:
        for _ in range(TRIES_MAX):
            try:
                return _place(
                    ctx,
                    snapshot,
                    prepared(ctx, snapshot, name=name, may_name_addresses=may_name_addresses, keyed=keyed, by=by),
                    by,
                )
            except AddressTaken:  # just now, so the next round does without it; the error names a foreign instance
                continue
        raise Conflict("other instances keep taking the addresses of this guest; try again")

    return once(ctx.database, retry_key, make, lambda first: _replayed(ctx, first))


def prepared(
    ctx: Context,
    snapshot: DiskSnapshot,
    *,
    name: str | None,
    may_name_addresses: bool,
    keyed: Keyed | None = None,
    by: Actor,
) -> Recreation:
    """Return the new instance before its placement, or raise what no node can change. Nothing is reserved."""
    db = ctx.database
    namespace = snapshot.namespace
    catalogue.require_ready(snapshot)
    catalogue.require_good(snapshot)
    if snapshot.is_imported:
        problem = f"snapshot {snapshot.name} is imported, and knows no guest"
        raise Conflict(f"{problem}; use `fleet instance create --snapshot`", state="imported")
    saved = saved_guests.get(db, snapshot.uuid)
    not_restored = _never_saved(snapshot, saved)
    saved = saved or _guessed(snapshot)
    request = parse_stored_request({**only_fields(saved.request, SAVED_FIELDS), "snapshot": snapshot.uuid})
    assert request.identity is not None
    identities.require_complete_ledger(db)
    identities.require_free(db, request.identity.uuid, snapshot.instance_uuid)

    networks = RecreatedNetworks(ctx=ctx, namespace=namespace, may_name_addresses=may_name_addresses)
    request = networks.applied_to(request)
    not_restored += networks.not_restored
    lowered = lowered_limits(request, ctx.namespace_limits.ceilings(namespace))
    for limit, ceiling in lowered.items():
        not_restored.append(f"{limit} {getattr(request, limit) or 'unlimited'}: the namespace's ceiling is {ceiling}")
    cdroms, lost_cdroms = _present_cdroms(ctx, snapshot, request.cdroms)
    not_restored += lost_cdroms
    if _has_lost_pin(ctx, request):
        not_restored.append("its pin: that node is removed or missing")
        request = request.model_copy(update={"placement": request.placement.model_copy(update={"node": None})})
    minimum = snapshot_policies.minimum_for(db, namespace)
    if minimum and (shortfall := minimum.schedule_shortfall(GuestChoices.of(saved.request))):
        not_restored.append(f"the setting that {shortfall}: the cluster's snapshot policy is a minimum")
        request = request.model_copy(
            update={"snapshot_every_seconds": 0, "snapshot_keep": 0, "snapshot_policy": PolicyUse.ON}
        )
    request = _on_its_kind_of_trial_node(ctx, snapshot, request)
    # The cluster's defaults do not apply: a value that the saved request leaves out was the guest's own.
    values = {**lowered, "name": name or request.name, "cdroms": cdroms}
    completed, image = catalogue.completed_request(db, namespace, request.model_copy(update=values))
    new = prepare(ctx, namespace, completed, image, keyed, by=by)
    try:
        instance_names.require_free(db, namespace, completed.name)
    except NameTaken as error:
        raise NameTaken(f"{error.detail}; rename it, or give this guest another name", **error.extra) from None
    instance = replace(new.instance, protected=saved.protected, protected_by=saved.protected_by)
    return Recreation(replace(new, instance=instance), not_restored)


def _never_saved(snapshot: DiskSnapshot, saved: SavedGuest | None) -> list[str]:
    lacking = [f"the data of disk {disk.name}: the snapshot leaves it out" for disk in snapshot.left_out]
    if saved is None:
        settings = "its networks, addresses, tags, rules, limits, SSH keys, user data and snapshot schedule"
        return [f"{settings}: an earlier release has taken the snapshot, and saved no settings", *lacking]
    if saved.lacks_user_data:
        lacking.append("its user data: the ledger had lost it when the snapshot was taken")
    # stored(0.5.0): its snapshots do not say what the drives held.
    if saved.request.get("virtual_hardware", {}).get("drives") and "cdroms" not in saved.request:
        lacking.append("any CD-ROMs in its drives: an earlier release has taken the snapshot, and saved none")
    unknown = sorted(saved.request.keys() - SAVED_FIELDS)
    return lacking + [f"{field}: only a later release knows this setting" for field in unknown]


def _guessed(snapshot: DiskSnapshot) -> SavedGuest:
    """stored(0.4.0): its snapshots have only a name and sizes. The disk may have addresses that are no longer its."""
    identity = Identity(uuid=snapshot.instance_uuid, cloud_init_id=snapshot.instance_uuid, renews_network=True)
    request = StoredRequest(
        name=snapshot.instance_name, cpus=snapshot.cpus, memory_mb=snapshot.memory_mb, identity=identity.model_dump()
    )
    return SavedGuest(request=request)


def _present_cdroms(ctx: Context, snapshot: DiskSnapshot, names: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the CD-ROMs that come back, and a line for each other. A snapshot keeps no ISO from being removed."""
    present = list(names)
    lost = []
    for drive, name in enumerate(names, start=1):
        iso = images.get(ctx.database, name) if name else None
        if not name or (iso and iso.created_at_us <= (snapshot.taken_at_us or snapshot.created_at_us)):
            continue
        # Another ISO under the old name may be an installer that overwrites the disk.
        cause = "that ISO is removed" if iso is None else "the image of that name was added after the snapshot"
        lost.append(f"the CD-ROM {name} in drive {drive}: {cause}")
        present = with_cdrom(present, drive, "")
    return present, lost


def _on_its_kind_of_trial_node(ctx: Context, snapshot: DiskSnapshot, request: PlacementRequest) -> PlacementRequest:
    """In the trial, a real guest would not run on a simulated node, and a simulated one has no real disk."""
    nodes = ctx.views.peek().frame.nodes.attributes
    if not any(is_simulated_in_trial(node.backend, node.labels) for node in nodes):
        return request
    taking = operations.get(ctx.database, snapshot.operation_uuid)
    home = node_registry.get(ctx.database, taking.node) if taking and taking.node else None
    if home is None or KIND_LABEL not in home.labels:
        return request
    labels = {KIND_LABEL: home.labels[KIND_LABEL], **request.placement.labels}
    return request.model_copy(update={"placement": request.placement.model_copy(update={"labels": labels})})


def _has_lost_pin(ctx: Context, request: PlacementRequest) -> bool:
    if request.placement.node is None:
        return False
    node = node_registry.get(ctx.database, request.placement.node)
    return node is None or node.state is NodeState.MISSING


def _place(ctx: Context, snapshot: DiskSnapshot, recreation: Recreation, by: Actor) -> Recreated | Refusal:
    new = recreation.new
    name = new.instance.request.name
    payload = {
        "snapshot": snapshot.uuid,
        "name": snapshot.name,
        "instance": snapshot.instance_uuid,
        "not_restored": recreation.not_restored,
    }
    event = Event("instance", new.uuid, "instance recreate requested", payload, by=by)

    def make_plan(on: Candidate) -> Plan:
        plan = new.plan(on)
        kept = {"created": new.response(on.node).kept(), "name": name, "not_restored": recreation.not_restored}
        return replace(plan, key=(new.keyed, kept) if new.keyed else None, events=(event, *plan.events))

    created = place_new(ctx, new, make_plan)
    return created if isinstance(created, Refusal) else Recreated(created, name, recreation.not_restored)


def _replayed(ctx: Context, first: Mapping[str, Any]) -> Recreated:
    return Recreated(replayed(ctx, first["created"]), first["name"], first["not_restored"])
