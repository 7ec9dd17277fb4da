"""Making an instance of a domain that exists: a guest from before fleet, or one whose record was lost.

The node marks the domain first, and the ledger records it afterwards. If the second step fails, the domain is reported
as one without a charge, and the same request completes the work.
"""

from dataclasses import replace
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.checks import address_list, observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan
from fleet.ledger.records import cdroms, images, instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.events import Event
from fleet.ledger.records.instance_queries import instance_names
from fleet.ledger.records.instances import InstanceView, NewInstance
from fleet.model.access.actor import UNKNOWN, Actor
from fleet.model.base.arch import effective_arch
from fleet.model.capacity.admission import Admitted
from fleet.model.data_disks import as_stored
from fleet.model.domains import present_virtual_hardware
from fleet.model.domains.domain import Domain
from fleet.model.domains.newer_record import REVISION_MAX
from fleet.model.errors import Conflict, InvalidRequest, NameTaken, NoSuch, NotFound
from fleet.model.guest_address import valid_macs
from fleet.model.hardware.gpu_report import Unit
from fleet.model.image import Firmware, Image, ImageFormat, without_file
from fleet.model.lifecycle import InstanceState, Origin
from fleet.model.request import PlacementRequest, is_name
from fleet.model.storage import disk_identity
from fleet.model.virtual_hardware import VirtualHardware
from fleet.services.audit import found_disks, found_hardware
from fleet.services.audit.domain_corrections import charge_for, state_of
from fleet.services.base.context import NodeAccess
from fleet.services.base.notices import notify
from fleet.services.base.similar_names import similar_namespaces
from fleet.services.inventory import nodes
from fleet.services.operations.node.node_queries import ask_whole_domains

SHA256_CHARACTERS: Final = 64


def adopt(
    ctx: NodeAccess, node_name: str, wanted: str, *, name: str | None = None, namespace: str | None = None, by: Actor
) -> InstanceView:
    """Take over the domain with this name or uuid, without interrupting the guest."""
    node = nodes.get(ctx.database, node_name)
    if namespace is not None and namespaces.get(ctx.database, namespace) is None:
        raise NoSuch("namespace", nearest=similar_namespaces(ctx.database, namespace))
    domain = _named(ask_whole_domains(ctx, node.node_id, node.name), wanted, node)
    if (known := instances.get(ctx.database, domain.uuid)) is not None:
        if known.state is InstanceState.DELETED:
            raise Conflict(f"domain {wanted} has the uuid of the deleted instance {known.name}; give it a new uuid")
        raise Conflict(f"domain {wanted} is already the instance {known.name} ({known.uuid})", instance=known.uuid)
    name = name or domain.name
    namespace = namespace or namespace_of(domain)
    if not is_name(name):
        problem = f"the domain's name {name!r} cannot name an instance; give another with --name"
        raise InvalidRequest(problem, errors=[{"field": "name", "message": problem}])
    try:  # before the node marks the domain; the ledger checks again under its lock
        instance_names.require_free(ctx.database, namespace, name)
    except NameTaken as error:
        remedy = f"give another: fleet instance adopt {node.name} {domain.uuid} --name NAME"
        raise NameTaken(f"{error.detail}; {remedy}", **error.extra) from None
    was_foreign = not domain.owned
    if was_foreign:
        metadata = {"uuid": domain.uuid, "name": name, "namespace": namespace}
        domain = _named(ask_whole_domains(ctx, node.node_id, node.name, adopt=metadata), domain.uuid, node)
    named = replace(domain, name=name)
    return record_instance(ctx, node, named, namespace, by, was_foreign=was_foreign, needs_free_name=True)


def _named(domains: list[Domain], wanted: str, node: NodeView) -> Domain:
    found = [domain for domain in domains if wanted.lower() == domain.uuid or wanted == domain.hypervisor_name]
    found = found or [domain for domain in domains if domain.name == wanted]
    if not found:
        raise NotFound(f"node {node.name} has no domain {wanted}; `fleet ctl audit-domains` lists its domains")
    if len(found) > 1:
        raise Conflict(
            f"several domains are named {wanted}; give one uuid: {', '.join(domain.uuid for domain in found)}"
        )
    return found[0]


def namespace_of(domain: Domain) -> str:
    return str(domain.request.get("namespace") or "system")


def image_id_of(db: Database, domain: Domain) -> str | None:
    """Return the domain's image. A removed one counts, because the manifest of a snapshot brings its image back so."""
    named = images.ever_named(db, domain.request.get("image", ""))
    return next((image.id for image in named if not image.is_stand_in and _is_image_of(domain, image)), None)


def _is_image_of(domain: Domain, image: Image) -> bool:
    if not _needs_no_image(domain):
        return image.file.sha256 == domain.image_sha256
    # Only a rebuild of the disk would read the image, but every move asks for its size and firmware.
    has_chosen_firmware = VirtualHardware.of(domain.request).firmware is not None
    has_same_firmware = has_chosen_firmware or domain.has_uefi == (image.firmware is Firmware.UEFI)
    is_disk = image.format not in {ImageFormat.KERNEL, ImageFormat.ISO}
    return is_disk and has_same_firmware and image.min_disk_gb <= domain.disk_gb


def _needs_no_image(domain: Domain) -> bool:
    return domain.own_disk and not domain.image_sha256


def _facts_of(domain: Domain) -> dict[str, Any]:
    """Return what must be known before the node's first report: the MAC addresses are in use, and a move keeps them."""
    facts = domain.traits.as_facts()
    if domain.macs:
        facts["macs"] = valid_macs(domain.macs)
    if domain.present_hardware:
        facts[present_virtual_hardware.FACT] = present_virtual_hardware.as_fact(domain.present_hardware)
    return facts


def record_instance(
    ctx: NodeAccess,
    node: NodeView,
    domain: Domain,
    namespace: str,
    by: Actor,
    *,
    was_foreign: bool = False,
    needs_free_name: bool = False,
) -> InstanceView:
    """Write the instance and the charge of a domain that is marked as fleet's."""
    db = ctx.database
    cards = node.gpus.of(Unit.CARD)
    passed = [
        card.uuid for card in cards if card.reported.details.get("pci_bus_id", "").lower() in domain.pci_addresses
    ]
    gpu_uuids = domain.gpu_uuids or tuple(passed)
    domain = replace(domain, gpu_uuids=gpu_uuids)
    size = {"cpus": domain.vcpus, "memory_mb": domain.memory_mb, "disk_gb": domain.disk_gb, "gpus": len(gpu_uuids)}
    body = {**size, **domain.request, "name": domain.name, "namespace": namespace}
    body["pool"] = domain.pool
    body["data_disks"] = as_stored(found_disks.of_domain(domain))  # the record can be ahead of the domain, or behind it
    request = PlacementRequest.model_validate(found_hardware.with_hardware(body, domain.hardware))
    image_id = image_id_of(db, domain)
    if image_id is None and _needs_no_image(domain):
        if is_name(request.image):  # a stand-in lets it move, and keeps the name for a later rebuild
            firmware = Firmware.UEFI if domain.has_uefi else Firmware.BIOS
            stand_in = without_file(ctx.new_uuid(), request.image, effective_arch(node.arch), firmware)
            image_id = images.remember(db, stand_in)
        else:  # no image can have this name, which would keep the instance from moving
            request = request.model_copy(update={"image": ""})
    origin = Origin.ADOPTED if domain.adopted else Origin.REBUILT
    charge = charge_for(ctx, node.node_id, domain, namespace, request)
    rows = Plan(
        instance=NewInstance(
            uuid=domain.uuid,
            namespace=namespace,
            request=request,
            image_id=image_id,
            state=state_of(domain),
            origin=origin,
            protected=domain.protected,
            protected_by=domain.protected_by,
            revision=min(domain.revision, REVISION_MAX) + 1 if domain.revision else 0,  # the name may be new
            lost_user_data_sha256=domain.user_data_sha256[:SHA256_CHARACTERS] or None,
            guest=_facts_of(domain),
            disk_ids=disk_identity.of_listed(domain.disk_ids or {}, domain.data_disks),
            cdrom_ids=cdroms.ids_named(db, request.cdroms),
            needs_free_name=needs_free_name,
            by=by if was_foreign else UNKNOWN,  # finding a guest of fleet again is no create
        ),
        events=(Event("instance", domain.uuid, "instance adopted", {"node": node.name, "origin": str(origin)}, by=by),),
    )
    namespaces.ensure(db, namespace)
    if was_foreign:
        # Until the next sample the node's limit still excludes this guest, so an excess would be a false alarm.
        written = isinstance(apply(db, [replace(rows, charge=charge)])[0], Admitted)
    else:
        written = observed_domains.record(db, charge, rows)
    instance = instances.get(db, domain.uuid)
    if instance is None:
        raise Conflict(f"namespace {namespace} is deleted; adopt the domain into another one")
    if not written:
        raise Conflict(f"the domain is already the instance {instance.name} ({instance.uuid})", instance=instance.uuid)
    if request.interfaces or request.fixed_addresses:  # before its range hands the address out again
        address_list.complete(db)
    notify(ctx, node.node_id)
    return instance
