"""The loop with which `sf-resources` keeps guests running while a worker or the control plane is down."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from threading import Event
from typing import ClassVar

from fleet.hypervisor.contract import Hypervisor
from fleet.model.domains.domain import Domain
from fleet.model.domains.driver_errors import HypervisorError
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


class DomainWatch(ABC):
    look_seconds: ClassVar[float]

    def __init__(self, driver: Hypervisor) -> None:
        self._driver = driver
        self._domain_set: frozenset[str] = frozenset()

    def run(self, stop: Event) -> None:
        while not stop.wait(self.look_seconds):
            # The node's sample reports a libvirt that does not answer.
            with logged_errors(_log, "guests.unknown", "guests.broke"), suppress(HypervisorError):
                self.look()

    def look(self) -> None:
        domain_set = self._driver.domain_set()  # it is cached, so an idle node makes no call to libvirt
        if domain_set != self._domain_set:
            self._select([domain for domain in self._driver.domains() if domain.owned])
            self._domain_set = domain_set
        self._act()

    @abstractmethod
    def _select(self, domains: Sequence[Domain]) -> None:
        """Note which guests need something, after a change of the domains."""

    @abstractmethod
    def _act(self) -> None:
        """This runs at each look. An operation may have changed a guest since its selection."""
