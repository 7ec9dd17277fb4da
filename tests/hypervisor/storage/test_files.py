"""A disk that cannot be read is not absent."""

import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from fleet.hypervisor.libvirt.boot.guest_files import for_present_disk
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage.files import files_in, is_present
from fleet.storage.pools import volumes_in
from tests.hypervisor.host_pair import GUEST


def test_missing_folder_has_no_files(tmp_path: Path) -> None:
    assert (is_present(tmp_path / "gone"), files_in(tmp_path / "gone")) == (False, [])


def test_failing_storage_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        for method in ("stat", "iterdir"):
            patch.setattr(Path, method, Mock(side_effect=OSError(errno.ESTALE, "Stale file handle")))
        with pytest.raises(OSError, match="Stale"):
            is_present(tmp_path)
        with pytest.raises(HypervisorError, match="Stale"):
            for_present_disk(volumes_in(tmp_path), GUEST)
