"""The kill matrix's scenarios for a takeover, for new UEFI variables and for a new TPM."""

from contextlib import closing
from typing import ClassVar
from uuid import uuid4

from fleet.ledger import takeovers, updates
from fleet.model.domains.domain import Domain, DomainState, StopCause
from fleet.model.nodes.node import Scheduling
from fleet.storage.home import TPM_STATE
from tests.faults.cluster import DESTINATION, SOURCE
from tests.faults.invariants import await_agreement
from tests.faults.scenarios import SMALL, Scenario
from tests.support.services.update_setup import history

FOREIGN_DOMAIN = """
    <domain type='qemu'>
      <name>guest</name><uuid>{uuid}</uuid><memory unit='MiB'>64</memory><os><type>hvm</type></os>
    </domain>
"""


class TakeOver(Scenario):
    def prepare(self) -> None:
        self.adopted = str(uuid4())
        if self.cluster.hosts:
            with closing(self.cluster.libvirt.open(self.cluster.hosts[SOURCE].uri)) as connection:
                connection.defineXML(FOREIGN_DOMAIN.format(uuid=self.adopted))
        else:
            off = {"state": DomainState.SHUT_OFF, "stopped_by": StopCause.GUEST}
            domain = Domain(uuid=self.adopted, name="guest", vcpus=1, memory_mb=64, disk_gb=1, owned=False, **off)
            self.rig.driver(SOURCE).put(domain)
        self.post(f"/nodes/{SOURCE}/adopt", domain="guest")
        await_agreement(self.cluster)

    def request(self) -> None:
        self.cluster.set_scheduling(DESTINATION, Scheduling.CORDONED)
        successor = SMALL | {"name": "guest"}
        self.uuid = self.post(f"/instances/{self.adopted}/takeover", instance=successor, last_start=0)["uuid"]
        self.cluster.set_scheduling(DESTINATION, Scheduling.ENABLED)

    def check(self, *, done: bool) -> None:
        self.expect(self.uuid, "running", self.rig.instance(self.uuid).node or "")  # a failed attempt may redirect it
        self.expect(self.adopted, "stopped", SOURCE)
        assert [self.rig.instance(uuid).name for uuid in (self.uuid, self.adopted)] == ["guest", "guest-adopted"]
        assert len(history(self.rig.db, self.adopted, takeovers.REPLACED)) == 1


class ResetVariables(Scenario):
    fields: ClassVar = {"memory_mb": 128, "virtual_hardware": {"firmware": "uefi"}}

    def prepare(self) -> None:
        super().prepare()
        self.post(f"/instances/{self.uuid}/stop", force=True)
        self.cluster.request("PATCH", f"/instances/{self.uuid}", {"reset_variables": True})
        await_agreement(self.cluster)
        self.reset_id = self.rig.instance(self.uuid).request["variables_reset"]

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/start")

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        self.cluster.wait(lambda: "variables_reset" not in self.rig.instance(self.uuid).request, "the request ends")
        assert self.rig.driver(SOURCE).has_reset_variables(self.uuid, self.reset_id)
        assert len(history(self.rig.db, self.uuid, updates.VARIABLES_RESET)) == 1


class NewTpm(Scenario):
    """A real node has lost the state. A simulated guest has none."""

    fields: ClassVar = {"memory_mb": 128, "virtual_hardware": {"firmware": "uefi", "tpm": True}}

    def prepare(self) -> None:
        super().prepare()
        self.post(f"/instances/{self.uuid}/stop", force=True)
        await_agreement(self.cluster)
        self.copy = self.cluster.folder / SOURCE / "guests" / self.uuid / TPM_STATE
        if self.cluster.hosts:
            self.cluster.wait(self._lose_state, "the state is gone")

    def _lose_state(self) -> bool:
        """The worker may just be copying it, after the stop."""
        self.rig.driver(SOURCE).tpm_files.remove(self.uuid)
        was_gone = not self.copy.exists()
        self.copy.unlink(missing_ok=True)
        return was_gone

    def request(self) -> None:
        self.post(f"/instances/{self.uuid}/start", new_tpm=True)

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        if self.cluster.hosts:
            with self.cluster.domain(SOURCE, self.uuid) as domain:
                assert "<tpm " in domain.XMLDesc()
            assert self.copy.exists()
            assert not self.cluster.request("GET", f"/instances/{self.uuid}")["tpm_missing"]
