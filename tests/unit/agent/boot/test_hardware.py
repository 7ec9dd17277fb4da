"""What a worker checks before it starts a guest with hardware."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.boot import hardware
from fleet.model.domains.domain import DomainState
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.hardware.gpu_report import CardHolder
from fleet.services.operations.boot.hardware import BootSpec
from tests.support.hosts.sysfs_tree import SysfsTree

CARD = "0000:3b:00.0"


def test_start_does_not_ask_libvirt_for_a_card_that_the_host_uses(tmp_path, monkeypatch):
    monkeypatch.setattr("fleet.sysfs.ROOT", tmp_path)
    SysfsTree(tmp_path).device(CARD, class_code="0x030200", driver="nvidia")
    spec = DomainSpec(uuid="u", name="train", cpus=1, memory_mb=16, disk_gb=1, gpu_addresses={"a": CARD})
    attempt = Mock()
    attempt.domain().state = DomainState.SHUT_OFF

    with pytest.raises(HypervisorError, match=f"train cannot start: GPU {CARD} is held by a host process"):
        hardware.start(attempt, BootSpec(replace(spec, gpu_holders={"a": CardHolder.PROCESS})))

    attempt.driver.start.assert_not_called()
    hardware.start(attempt, BootSpec(spec))
    attempt.driver.start.assert_called_once()
