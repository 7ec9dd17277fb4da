"""Measurement of shared storage."""

from __future__ import annotations

import os
from pathlib import Path

from fleet.hypervisor.simulated.driver import simulated_hypervisor
from fleet.measure import Paths
from fleet.measure.sample import measure
from fleet.measure.this_machine import guests_occupied_mb
from fleet.model.units import MIB
from tests.support.recorded_machine import RESERVED, RecordedMachine, a_filesystem


def test_guests_of_other_nodes_on_shared_storage_are_not_foreign_use(tmp_path: Path) -> None:
    guest, other = tmp_path / "8d1c7b1e-0000-4000-8000-000000000003", tmp_path / "backups"
    for folder in (guest, other):
        folder.mkdir()
    with (other / "file").open("wb") as file:
        file.write(os.urandom(12 * MIB))
        os.fsync(file)
    assert guests_occupied_mb(str(tmp_path)) == 0
    for number in range(100):  # links simulate 1.2 GiB of disks
        (guest / f"disk.{number}").hardlink_to(other / "file")
    machine = RecordedMachine(filesystems={str(tmp_path): a_filesystem(500), "/b": a_filesystem(500)})
    paths = Paths(instances=str(tmp_path), blobs="/b", storage="nfs")

    metrics = measure(machine, simulated_hypervisor(other, "n1"), paths=paths, reservations=RESERVED).metrics

    assert (metrics["storage"], metrics["disk_foreign_gb"]) == ("nfs", 499)
