"""The kill matrix's scenario for `fleet ctl restore-guests`."""

from fleet.model.access.actor import FLEET
from fleet.services.revival.revival import Order, Outcome, revive_guests
from tests.faults.cluster import SOURCE
from tests.faults.scenarios import Snapshot


class Revive(Snapshot):
    """The source has lost the guest's domain and its disk."""

    def prepare(self) -> None:
        super().prepare()
        self.take()
        self.rig.driver(SOURCE).delete(self.uuid)

    def request(self) -> None:
        def has_begun() -> bool:
            (revival,) = revive_guests(self.rig.context, Order(by=FLEET))
            assert revival.state in {Outcome.WAITING, Outcome.RESTORING}, revival
            return revival.state is Outcome.RESTORING

        self.cluster.wait(has_begun, "the revival is queued")

    def check(self, *, done: bool) -> None:
        super().check(done=done)
        assert self.rig.driver(SOURCE).guest(self.uuid).traits.own_disk
