"""A file whose locks cannot be read."""

import os
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.file_locks import require_unlocked


def check_unreadable_disk(owner_uid: int) -> None:
    disk = Mock(Path)
    disk.stat.return_value.st_uid = owner_uid
    with patch.object(os, "open", side_effect=PermissionError):
        require_unlocked([disk])


def test_unreadable_disk_stays_until_libvirt_has_given_it_back() -> None:
    with pytest.raises(HypervisorError, match="may be locked"):
        check_unreadable_disk(owner_uid=64055)

    check_unreadable_disk(owner_uid=0)
