"""What a host says about its disks."""

import os
import shutil
import threading
from functools import cache
from unittest.mock import Mock

from fleet.measure import host_health
from fleet.measure.facts import FilesystemFacts
from fleet.measure.host_health import HostMeter
from fleet.model.storage import fullness
from fleet.time_limit import TimeLimit


def test_real_file_system_has_the_name_of_its_first_folder_that_exists(tmp_path, monkeypatch):
    monkeypatch.setattr(fullness, "FILLING_ENDS_PERCENT", 101)
    monkeypatch.setattr(host_health, "DISK_SECONDS_MAX", 60)
    monkeypatch.setattr(os, "statvfs", cache(os.statvfs))  # other tests fill and empty this file system
    (tmp_path / "same").mkdir()
    paths = [str(tmp_path / "absent"), str(tmp_path), str(tmp_path / "same")]

    metrics = HostMeter(paths=paths, count_updates=lambda: 0).read()

    usage = shutil.disk_usage(str(tmp_path))
    assert metrics["system_disk_path"] == str(tmp_path)
    assert abs(metrics["system_disk_free_percent"] - 100 * usage.free / usage.total) < 2


def test_hanging_file_system_hides_no_other(monkeypatch):
    limits = [TimeLimit(0.01), TimeLimit(60), TimeLimit(60)]  # in the order of the paths
    monkeypatch.setattr(host_health, "TimeLimit", Mock(side_effect=limits))
    answers = threading.Event()

    def filesystem(path):
        if path == "/nfs":
            answers.wait(120)
        return FilesystemFacts(path, 100, {"/nfs": 1, "/": 50, "/var": 10}[path])

    metrics = HostMeter(paths=["/nfs", "/", "/var"], filesystem=filesystem, count_updates=lambda: 0).read()
    answers.set()

    assert (metrics["system_disk_path"], metrics["system_disk_free_percent"]) == ("/var", 10)
