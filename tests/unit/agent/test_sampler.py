"""What the sampler reports about failed probes."""

import errno
import os
from decimal import Decimal
from unittest.mock import Mock

from fleet.agent import sampler
from fleet.measure import Paths, Reservations, ThisMachine


def test_failed_write_probes_report_reason_and_path(tmp_path, monkeypatch):
    monkeypatch.setattr(sampler, "PROBE_TIMEOUT_SECONDS", 60)
    monkeypatch.setattr("fleet.storage.mounted_folder.ANSWER_SECONDS", 60)
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    full, absent = str(tmp_path), str(tmp_path / "absent")
    reservations = Reservations(Decimal(0), 0, Decimal(0))
    node = sampler.RealNode("n1", ThisMachine(), Mock(), Paths(full, absent), reservations, is_hypervisor=False)

    assert node.measure("n1").unwritable == {
        full: f"No space left on device ({full})",
        absent: f"No such file or directory ({absent})",
    }
    assert list(tmp_path.iterdir()) == []
