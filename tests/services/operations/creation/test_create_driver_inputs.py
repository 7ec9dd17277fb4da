"""Data exchanged between worker and driver: image, keys, networks, progress and addresses."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.records import images
from fleet.ledger.records.history import decisions
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.image import Image, ImageFile, ImageFormat
from fleet.model.networks.interfaces import interfaces_of
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.progress import ProgressReport
from tests.support.rigs.rig import Rig

pytestmark = pytest.mark.system

IMAGE = Image(
    id="7c3f0f4e-6a2b-4f0e-9d51-1f0c7d0f8b11",
    name="tiny",
    format=ImageFormat.KERNEL,
    arch="amd64",
    min_disk_gb=1,
    file=ImageFile("ab" * 32, 2**20),
    initrd=ImageFile("cd" * 32, 1),
)
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g me@host"


def test_worker_passes_full_spec_to_driver_and_stores_result(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    images.add(rig.db, IMAGE, by=FLEET)
    created = rig.create(image="tiny", ssh_keys=[KEY], user_data="#!/bin/sh\ntrue")
    images.remove(rig.db, "tiny", by=FLEET)
    seen: list[DomainSpec] = []
    progress: list[str] = []
    make = SimulatedHypervisor.create

    def create(self: SimulatedHypervisor, spec: DomainSpec, report: Any) -> None:
        seen.append(spec)
        for percent in (43, 44, 100):
            report(ProgressReport("downloading tiny", percent))
            progress.append(rig.operation(created.operation_id).progress)
        make(self, spec, report)

    monkeypatch.setattr(SimulatedHypervisor, "create", create)
    info = GuestInfo(machine="pc-q35-7.2", addresses=("10.0.0.5",), ports={"22": "127.0.0.1:40001"})
    monkeypatch.setattr(SimulatedHypervisor, "guest", lambda _self, _uuid: info)

    # The worker's clock stands still, so that 44 % comes within the same second as 43 %.
    assert rig.carry_out(created.operation_id, monotonic=lambda: 0.0) is WorkResult.DONE
    [spec] = seen
    assert spec.boot is not None
    assert (spec.boot.id, spec.boot.initrd) == (IMAGE.id, IMAGE.initrd)
    assert (spec.ssh_keys, spec.user_data) == ((KEY,), "#!/bin/sh\ntrue")
    assert spec.interfaces == interfaces_of(created.uuid, {})
    assert (spec.namespace, spec.cpu_model) == ("system", "common")
    assert progress == ["downloading tiny: 43 %", "downloading tiny: 43 %", "downloading tiny: 100 %"]
    assert rig.operation(created.operation_id).progress == ""
    assert rig.instance(created.uuid).guest == {
        "machine": "pc-q35-7.2",
        "addresses": ["10.0.0.5"],
        "ports": {"22": "127.0.0.1:40001"},
    }


def test_decision_has_image_requirements_but_no_keys(rig: Rig) -> None:
    images.add(rig.db, IMAGE, by=FLEET)
    created = rig.create(image="tiny", ssh_keys=[KEY], user_data="secret")
    stored = decisions.get(rig.db, created.decision_id)
    assert stored is not None
    assert stored.request["image_needs"] == {"arch": "amd64", "min_disk_gb": 1, "size_mb": 2}
    assert not {"ssh_keys", "user_data"} & stored.request.keys()
