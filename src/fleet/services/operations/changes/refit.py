"""A refit is a resize that changes a guest's cores, huge pages or devices. The guest must be stopped.

A charge cannot hold the old hardware beside the new. So the node first confirms that the domain has no process, and the
request then exchanges them in one transaction. That is final, because others may take the old hardware at once. If the
operation fails or its node dies, the next start rewrites the definition (`hardware.py`).
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import supplies
from fleet.ledger.records.instances import InstanceView
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Need
from fleet.model.errors import NeedsStop
from fleet.model.hardware.hardware import Assignment, DeviceGroup
from fleet.model.instances.sizes import Size, larger
from fleet.model.instances.stored_request import only_fields
from fleet.model.request import parse_placement_request
from fleet.services.base.context import Context
from fleet.services.operations.moves.hardware_moves import device_names, require_unprotected_devices
from fleet.services.operations.node.node_queries import ask_domains


@dataclass(frozen=True, slots=True)
class Refit:
    options: Mapping[str, Any]  # `InstanceView.hardware_options` afterwards
    reserved: Size  # what the request charges
    given_up: tuple[DeviceGroup, ...] = ()

    def warnings(self, *, names_addresses: bool) -> tuple[str, ...]:
        """A cluster that hides its nodes from tenants also hides their PCI addresses."""
        if not self.given_up:
            return ()
        if names_addresses:
            listed = ", ".join(self.devices_given_up)
        else:
            counts = Counter(group.name for group in self.given_up for _ in group.devices)
            listed = ", ".join(f"{count} of its {name} devices, the newest first" for name, count in counts.items())
        return (f"the instance gives up {listed}; its data stays, so the device is kept for this namespace",)

    @property
    def devices_given_up(self) -> list[str]:
        return [f"{group.name} {device.address}" for group in self.given_up for device in group.devices]


def refit_of(
    db: Database,
    instance: InstanceView,
    target: Size,
    resources: Mapping[str, int],
    *,
    dedicated: bool | None,
    huge_pages_mb: int | None,
) -> Refit | None:
    """None: the resize leaves the hardware as it is. Raises if it is a refit that cannot be done."""
    given = {"dedicated": dedicated, "huge_pages_mb": huge_pages_mb}
    options = instance.hardware_options | {name: value for name, value in given.items() if value is not None}
    reserved = larger(instance.size, target)
    changes_cell = options != instance.hardware_options
    if any(options.values()):
        conflicting = only_fields(instance.request, {"max_cpus", "max_memory_mb", "external"})
        parse_placement_request({**target._asdict(), **options, **conflicting})
        reserved = target._replace(disk_gb=reserved.disk_gb)
        changes_cell = changes_cell or (target.cpus, target.memory_mb) != (instance.cpus, instance.memory_mb)
    if instance.external or not (changes_cell or _changes_devices(db, instance, resources)):
        return None
    if not instance.is_off:
        what = "dedicated cores, huge pages or a size that uses them" if changes_cell else "its devices"
        problem = f"the instance is {instance.shown_state}, and only a stopped one can change {what}"
        raise NeedsStop(problem, state=str(instance.shown_state))
    given_up = _devices_given_up(db, instance, resources, dedicated=options["dedicated"])
    require_unprotected_devices(instance, sorted({group.name for group in given_up}))
    return Refit(options, reserved, given_up)


def _devices_given_up(
    db: Database, instance: InstanceView, resources: Mapping[str, int], *, dedicated: bool
) -> tuple[DeviceGroup, ...]:
    """Choose as the admission will. A guest with devices is never resized onto another node."""
    charge = charges.on_node(db, instance.uuid, instance.node_id)
    if charge is None:
        return ()
    before = Assignment.of(charge.holdings)
    kept = [name for name in before.device_names if resources.get(name)]
    needs = [Need(name, resources[name], local=dedicated, namespace=instance.namespace) for name in kept]
    stock = Stock(supplies.of_nodes(db, [charge.node_id]).get(charge.node_id, ()))
    after = Assignment.of(stock.fit(needs, charge.holdings) or stock.overdraw(needs, charge.holdings))
    return tuple(group for group in before.groups if group not in after.groups)


def _changes_devices(db: Database, instance: InstanceView, resources: Mapping[str, int]) -> bool:
    changed = {name for name, _amount in resources.items() ^ instance.custom_resources.items()}
    if not changed or instance.node_id is None:
        return False
    if not changed.isdisjoint(device_names(db, instance)):
        return True
    counts = supplies.counts_of(supplies.of_nodes(db, [instance.node_id]).get(instance.node_id, ()))
    others = changed - counts.keys()
    return bool(others and supplies.nodes_with_devices(db, others))


def require_no_process(ctx: Context, instance: InstanceView) -> None:
    """The ledger may not know yet of a start with virsh, or of one whose answer was lost."""
    assert instance.node_id is not None
    domains = ask_domains(ctx, instance.node_id, instance.node or "")
    if any(domain.uuid == instance.uuid and domain.state.holds_capacity for domain in domains):
        raise NeedsStop("the guest has been started on its node, so its hardware cannot change")
