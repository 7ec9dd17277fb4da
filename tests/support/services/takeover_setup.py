"""An adopted guest that an import can replace."""

from dataclasses import replace

from fleet.agent.node.guests import GuestWatcher
from fleet.agent.node.questions import answer_question
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger import takeovers
from fleet.ledger.checks import address_list, duplicate_addresses
from fleet.ledger.networks import addresses
from fleet.ledger.plan import Takeover
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import Domain, DomainState, StopCause
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.services.audit.adopt import adopt
from fleet.services.base.calls import NodeScope
from fleet.services.operations.creation.takeover import take_over
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power import power
from tests.support.ledger.fleet_setup import NAMESPACE, execute
from tests.support.ledger.network_setup import host
from tests.support.rigs.attempts import finish_operations, worker_of
from tests.support.services.placement_setup import context

OLD = "7d444840-9dc0-11d1-b245-5ffdce74fad2"
MAC = "52:54:00:12:34:56"
ADDRESS = addresses.Address(addresses.EVERY_NETWORK, MAC)
WITH_MAC = {"networks": ["lan"], "fixed_addresses": {"lan": {"mac": MAC}}}
MAIL = {"name": "mail", "cpus": 1, "memory_mb": 64, **WITH_MAC}


class OneMacAddress(SimulatedHypervisor):
    """All its guests have `MAC`. The simulated driver stores none."""

    def domains(self):
        return [replace(domain, macs=(MAC,)) for domain in super().domains()]

    def guest(self, uuid):
        return replace(super().guest(uuid), macs=(MAC,))


class Site:
    """The stopped guest `mail` is adopted on a simulated node."""

    def __init__(self, db, folder):
        self.db = db
        self.driver = OneMacAddress(folder / "a.json")
        self.ctx = replace(context(db), ask=lambda _node, asked: answer_question(self._driver_of, "a", asked))
        self.worker = worker_of(self.ctx, self._driver_of)
        host(self.ctx, "a", "lan")
        off = {"state": DomainState.SHUT_OFF, "stopped_by": StopCause.GUEST}
        self.driver.put(Domain(uuid=OLD, name="mail", vcpus=1, memory_mb=64, disk_gb=1, owned=False, **off))
        adopt(self.ctx, "a", "mail", namespace=NAMESPACE, by=FLEET)

    def _driver_of(self, _node):
        return self.driver

    @property
    def old(self):
        return instances.get(self.db, OLD)

    def takeover(self):
        return Takeover(uuid=OLD, last_start=takeovers.last_start(self.db, OLD), by=FLEET)

    def take_over(self, ctx=None, takeover=None, **fields):
        return take_over(ctx or self.ctx, takeover or self.takeover(), InstanceRequest.model_validate(MAIL | fields))

    def replaced(self):
        uuid = self.take_over().uuid
        finish_operations(self.db, self.worker, uuid)
        return uuid

    def power(self, uuid, kind):
        power.change_power(self.ctx, uuid, None, OperationKind(kind), by=FLEET)
        finish_operations(self.db, self.worker, uuid)

    def delete(self, uuid):
        delete_instance(self.ctx, uuid, None, by=FLEET)
        finish_operations(self.db, self.worker, uuid)

    def watch(self):
        GuestWatcher(NodeScope(self.db, self.ctx), "a", self.driver).poll()

    def duplicates(self):
        execute(self.db, "UPDATE instances SET addresses_listed = 'no'")
        return [
            *address_list.complete(self.db),
            *duplicate_addresses.known(self.db),
            *duplicate_addresses.recomputed(self.db),
        ]

    def is_mac_free(self):
        addresses.remove_free(self.db)
        return addresses.is_free(self.db, ADDRESS)
