"""What a restore hands to a pool that holds no files. The pool, libvirt and the swap are stand-ins."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

from fleet.hypervisor.libvirt.boot.guest_tpm import GuestTpm
from fleet.hypervisor.libvirt.disks import restore
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.operations.progress import no_progress
from fleet.storage.firmware_state import FirmwareState
from fleet.storage.home import VARIABLES


@pytest.fixture
def staged(tmp_path, monkeypatch):
    """Return a function that restores a state. It returns what the pool gets, and whether a copy could interfere."""
    transit = Mock(folder=lambda pool: tmp_path, new_path=lambda suffix, pool: tmp_path / suffix)
    swap = MagicMock(volumes=[DEFAULT_POOL])
    swaps = Mock(new=lambda pools: swap, unfinished=lambda pools: [])
    monkeypatch.setattr(restore, "TransitFolders", lambda storage, uuid: transit)
    monkeypatch.setattr(restore, "GuestSwaps", lambda link, storage, uuid: swaps)
    monkeypatch.setattr(restore, "IncomingDisk", lambda *arguments: Mock(needed_bytes=0))
    monkeypatch.setattr(restore, "receive_file", lambda content, path, *arguments: path.write_bytes(content))
    monkeypatch.setattr(restore, "prepare_uefi", lambda folder, *arguments: Mock(variables=folder / VARIABLES))

    def run(state):
        root = Mock(folder=tmp_path / "guest", folder_is_in_pool=False, pool=DEFAULT_POOL, obsolete_after_restore=[])
        root.saved_variables.return_value = None
        storage = Mock(volumes=lambda uuid, pool: root)
        link = Mock(call=lambda call, *arguments, **options: call(None), find=lambda connection, uuid: None)
        tpm = GuestTpm(link, storage, Mock(read=lambda uuid: None, read_note=lambda uuid: b""))
        disk = Mock(pool=DEFAULT_POOL)
        disk.name = ROOT
        attempts = []

        def try_copy(*arguments):
            with ThreadPoolExecutor() as other_thread:
                attempts.append(other_thread.submit(tpm.lock("guest").acquire, blocking=False).result())

        swaps.carry_out = try_copy
        install = restore.DiskInstall(
            link=link,
            storage=storage,
            spec=Mock(uuid="guest", disks=[disk], had_tpm=state.tpm is not None),
            source=Mock(disks={ROOT: None}, variables=state.packed()),
            reserved_bytes=0,
            firmware_descriptors=(),
            tpm=tpm,
        )
        install.run(None, no_progress, lambda: False)
        _, locations = swap.stage.call_args.args
        [could_copy] = attempts
        return FirmwareState.unpack(Path(locations[DEFAULT_POOL][VARIABLES]).read_bytes()), could_copy

    return run


def test_no_copy_of_the_tpm_runs_during_the_swap(staged):
    state = FirmwareState(variables=b"variables", tpm=b"secret")

    assert staged(state) == (state, False)


@pytest.mark.parametrize("variables", [b"plain", FirmwareState(variables=b"inner", tpm=b"forged").packed()])
def test_variables_never_become_the_state_of_a_tpm(staged, variables):
    state = FirmwareState(variables=variables)

    in_pool, _ = staged(state)

    assert in_pool == state


def test_no_copy_of_the_tpm_runs_while_a_crashed_restore_is_completed(monkeypatch):
    link = Mock(call=lambda call, *arguments, **options: call(None), find=lambda connection, uuid: None)
    storage = Mock(node="n1")
    tpm = GuestTpm(link, storage, Mock())
    attempts = []

    def try_copy(intent):
        with ThreadPoolExecutor() as other_thread:
            attempts.append(other_thread.submit(tpm.lock("guest").acquire, blocking=False).result())

    swap = Mock(replace_parts=try_copy)
    swap.would_lose_data.return_value = False
    monkeypatch.setattr(GuestSwaps, "unfinished", lambda self, pools: [swap])

    DiskAccess(link, storage, tpm).finish_restore("guest", [DEFAULT_POOL])

    assert attempts == [False]
