"""The call that a worker repeats, and what it knows of the ledger from the last answer."""

from collections.abc import Sequence

from fleet.model.guest import Guest
from fleet.model.nodes.abilities import Abilities
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.node import node_report
from fleet.services.operations.node.node_report import ReportAnswer


class NodeReport:
    """Sends only what the ledger lacks, and receives only what has changed."""

    def __init__(self, control: ControlPlane, node: str) -> None:
        self.answer: ReportAnswer | None = None  # None: the node is not registered, or has not reported yet
        self.guests: Sequence[Guest] = ()
        self._control = control
        self._node = node
        self._stored: tuple[Abilities, str] | None = None  # with the ledger's digest of them

    def send(self, abilities: Abilities | None = None) -> None:
        """Without abilities, the ledger keeps those that it has."""
        if self._stored is not None and self._stored[0] == abilities:
            answer = self._call(None)
            if answer is None or answer.abilities_digest == self._stored[1]:
                return
        answer = self._call(abilities)  # they have changed, or the ledger has lost them
        if answer is not None and abilities is not None:
            self._stored = (abilities, answer.abilities_digest)

    def has_sent(self, abilities: Abilities) -> bool:
        return self._stored is not None and self._stored[0] == abilities

    def node_ids(self) -> list[int]:
        """Return the node's id, if it has one. Any thread may call this."""
        answer = self.answer
        return [] if answer is None else [answer.node_id]

    def _call(self, abilities: Abilities | None) -> ReportAnswer | None:
        digest = "" if self.answer is None else self.answer.guests_digest
        answer = self._control.call(node_report.report, self._node, digest, abilities)
        if answer is None:
            self.guests = ()
        elif answer.guests is not None:
            self.guests = answer.guests
        self.answer = answer
        return answer
