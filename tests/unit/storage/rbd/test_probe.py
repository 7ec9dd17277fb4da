"""Which object the probe writes. `tests/hypervisor` has the probes of a real Ceph."""

import errno
from unittest.mock import Mock

import pytest

from fleet.storage.rbd import probe


def new_probe():
    images = Mock(ceph_pool="vms", prefix="fleet.")
    return probe.Probe("vms", images, "id", Mock()), images.ceph.run


def test_nodes_write_the_same_object_until_a_write_fails(monkeypatch):
    clock = Mock()
    monkeypatch.setattr(probe, "time", clock)
    older, calls_of_older = new_probe()
    newer, calls_of_newer = new_probe()
    clock.time.return_value = 0
    older._write()
    first_call = calls_of_older.call_args

    clock.time.return_value = probe.OBJECT_SECONDS
    older._write()
    calls_of_newer.side_effect = OSError(errno.EIO, "it fails")
    with pytest.raises(OSError, match="it fails"):
        newer._write()
    assert calls_of_newer.call_args == calls_of_older.call_args != first_call

    clock.time.return_value = 2 * probe.OBJECT_SECONDS
    calls_of_newer.side_effect = None
    newer._write()
    assert calls_of_newer.call_args == calls_of_older.call_args


def test_purge_of_an_undeletable_leftover_is_noticed_before_the_next_inspection(monkeypatch):
    monkeypatch.setattr(probe, "time", Mock(monotonic=lambda: 0))
    monkeypatch.setattr(probe, "pool_map_of", Mock())
    monkeypatch.setattr(probe, "read_data_pool", lambda images: "vms")
    monkeypatch.setattr(probe, "osds_of_rule", lambda dump, rule: {0})
    monkeypatch.setattr(probe.Probe, "_checked_identity", lambda self, pool_map: "identity")
    images = Mock(ceph_pool="vms", prefix="fleet.")
    watcher = probe.Probe("vms", images, "id", Mock())
    images.names.return_value = ["00000000-0000-0000-0000-000000000001.aside.undeletable-1.disk"]
    watcher._follow_maps()
    assert watcher.has_undeletable

    images.names.return_value = []
    watcher._follow_maps()
    assert not watcher.has_undeletable

    images.names.reset_mock()
    watcher._follow_maps()
    images.names.assert_not_called()
