import errno
import os
from unittest.mock import Mock, call

import pytest

from fleet.hypervisor.libvirt.boot.saved_variables import save_changes
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.home import VARIABLES


def write(file, content, at):
    file.write_bytes(content)
    os.utime(file, (at, at))


def test_pool_is_asked_once_for_each_change(tmp_path):
    root = Mock(folder=tmp_path)
    file = tmp_path / VARIABLES
    for content, at in ((b"first", 1), (b"later", 2)):
        write(file, content, at)
        save_changes(root, file)
        save_changes(root, file)

    assert root.method_calls == [call.save_variables(b"first"), call.save_variables(b"later")]


def test_second_write_in_one_clock_tick_is_saved(tmp_path, monkeypatch):
    monkeypatch.setattr("fleet.hypervisor.libvirt.boot.firmware.time", Mock(time=lambda: 100))
    root = Mock(folder=tmp_path)
    for content in (b"first", b"later"):
        write(tmp_path / VARIABLES, content, 100)
        save_changes(root, tmp_path / VARIABLES)

    root.save_variables.assert_called_with(b"later")


def test_failed_save_is_repeated(tmp_path):
    root = Mock(folder=tmp_path, save_variables=Mock(side_effect=[OSError(errno.EDQUOT, "it is full"), None]))
    write(tmp_path / VARIABLES, b"first", 1)
    with pytest.raises(HypervisorError, match="it is full"):
        save_changes(root, tmp_path / VARIABLES)

    save_changes(root, tmp_path / VARIABLES)

    assert root.save_variables.call_count == 2
