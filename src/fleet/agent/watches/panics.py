"""What a node does with a guest whose kernel has panicked.

A guest with a panic device halts when it reports a panic. libvirt has no action that lets it go on, so the worker does.

| the instance                | its domain                           | it is shown as                       |
|-----------------------------|--------------------------------------|--------------------------------------|
| has the policy `on-failure` | is destroyed once the ledger knows   | stopped, until its restart           |
| has none                    | continues, and may reboot by itself  | running and panicked, until it does  |
| has none, and is adopted    | stays as its own definition wants it | paused                               |

The policy is read from the domain's record, so that a guest can also continue while the control plane is down.
While the worker is down, `sf-resources` lets it continue (`panic_watch.py`).
"""

from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import Domain, StopCause
from fleet.model.guest import Guest
from fleet.model.lifecycle import InstanceState
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.node import guests


def is_preserved(domain: Domain) -> bool:
    return domain.adopted and not domain.restarts


def handle(control: ControlPlane, driver: Hypervisor, guest: Guest, domain: Domain) -> None:
    """Take the next step for a crashed domain that is not preserved."""
    ids = (guest.node_id, guest.uuid, guest.updated_at_us)
    if not domain.restarts:
        if control.call(guests.report_panic, *ids, has_rebooted=False):
            driver.end_panic(guest.uuid, resume=True)
    elif guest.state is InstanceState.RUNNING:
        # Destroying it first would erase the cause, and a worker that died then would never restart it.
        control.call(guests.report_state, *ids, running=False, cause=StopCause.PANICKED)
    else:
        driver.end_panic(guest.uuid, resume=False)
