"""`sf-tpm` as root, a worker that is another user, and states that belong to a third one, as on a hypervisor."""

import errno
import os
import pwd
import shutil
import socket
import stat
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.boot import tpm_helper
from fleet.hypervisor.libvirt.boot.tpm_files import TpmFiles
from fleet.hypervisor.libvirt.boot.tpm_folder import STATE_BYTES_MAX, TpmFolder
from fleet.hypervisor.libvirt.boot.tpm_helper import TpmHelper
from fleet.model.domains.driver_errors import HypervisorError
from tests.provision import SWTPM, required
from tests.servers import wait_until

pytestmark = [pytest.mark.system, pytest.mark.skipif(os.geteuid() != 0, reason="only root can act as other users")]

UUID = "6b7e0000-0000-4000-8000-000000000001"
WORKER = pwd.getpwnam("nobody")
SWTPM_USER = 61234
STRANGER = 61235
STATE = "tpm2-00.permall"


@dataclass
class Host:
    folder: Path

    @property
    def socket(self) -> Path:
        return self.folder / "socket"

    @property
    def states(self) -> Path:
        return self.folder / "swtpm"

    @property
    def guest(self) -> Path:
        return self.states / UUID / "tpm2"

    @property
    def files(self) -> TpmFiles:
        return TpmFiles(TpmHelper(self.socket))

    def with_state(self, content: bytes) -> None:
        self.guest.mkdir(mode=0o700, parents=True)
        (self.guest / STATE).touch(mode=0o600)
        (self.guest / STATE).write_bytes(content)
        self.hand_over()

    def hand_over(self) -> None:
        """As libvirt does at a start."""
        for path in (self.guest, *self.guest.iterdir()):
            os.chown(path, SWTPM_USER, SWTPM_USER)

    def send(self, message: bytes) -> int:
        """Return the answer's status."""
        with acting_as(WORKER.pw_uid), socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.socket))
            connection.sendall(message)
            connection.shutdown(socket.SHUT_WR)
            return int(connection.recv(200).split()[0])

    def contents(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.folder.rglob("*") if path.is_file()}


@contextmanager
def acting_as(uid):
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def host():
    host = Host(Path(tempfile.mkdtemp(dir="/tmp")))  # open to the other users
    host.folder.chmod(0o711)
    host.states.mkdir(mode=0o711)
    passing = ["sh", "-c", 'exec "$@" 3<&0', "sh"]  # as systemd passes a socket
    confining = ["setpriv", "--bounding-set=-all,+dac_override", "--inh-caps=-all"]
    helper = [sys.executable, "-I", "-m", tpm_helper.__name__, WORKER.pw_name, "--folder", host.states]
    with socket.create_server(str(host.socket), family=socket.AF_UNIX) as listener:
        host.socket.chmod(0o666)  # so that only the helper's own check keeps a stranger out
        with running([*passing, *confining, *helper], stdin=listener):
            yield host
    shutil.rmtree(host.folder)


def test_worker_reads_replaces_and_removes_a_state_that_is_closed_to_it(host):
    host.with_state(b"first")
    (host.guest / "tpm2-00.volatilestate").touch()
    os.utime(host.guest / STATE, (1, 1))
    largest = os.urandom(STATE_BYTES_MAX)

    with acting_as(WORKER.pw_uid):
        with pytest.raises(HypervisorError, match="Permission denied"):
            TpmFiles(TpmFolder(host.states)).read(UUID)
        assert host.files.is_usable()
        assert host.files.read(UUID) == b"first"
        first_version = host.files.version(UUID)
        assert first_version is not None
        assert host.files.version(UUID) == first_version

        host.files.write(UUID, largest)

        assert host.files.read(UUID) == largest
        assert host.files.version(UUID) != first_version
    assert [path.name for path in host.guest.iterdir()] == [STATE]

    with acting_as(WORKER.pw_uid):
        host.files.remove(UUID)
        host.files.remove(UUID)

        assert host.files.read(UUID) is None
        assert host.files.version(UUID) is None
    assert not any(host.states.iterdir())


def test_first_state_gets_the_modes_of_libvirt(host):
    with acting_as(WORKER.pw_uid):
        host.files.write(UUID, b"state")

    modes = [stat.S_IMODE(path.stat().st_mode) for path in (host.guest.parent, host.guest, host.guest / STATE)]
    assert modes == [0o711, 0o700, 0o600]


def test_file_that_a_power_cut_left_empty_is_no_state(host):
    host.with_state(b"")

    assert host.files.read(UUID) is None


def test_state_is_read_but_not_changed_while_swtpm_runs(host):
    swtpm = required(SWTPM).path.with_name("swtpm")
    host.guest.mkdir(mode=0o700, parents=True)
    host.hand_over()
    as_its_user = ["setpriv", f"--reuid={SWTPM_USER}", f"--regid={SWTPM_USER}", "--clear-groups"]
    options = f"--tpm2 --tpmstate dir={host.guest} --ctrl type=unixio,path={host.guest}/control --flags not-need-init"
    with running([*as_its_user, swtpm, "socket", *options.split()]):
        wait_until((host.guest / STATE).exists, seconds=60, what="swtpm's first state")
        with acting_as(WORKER.pw_uid):
            for change in (lambda: host.files.write(UUID, b"other"), lambda: host.files.remove(UUID)):
                with pytest.raises(HypervisorError, match="swtpm still runs") as refusal:
                    change()
                assert refusal.value.transient
            assert len(host.files.read(UUID)) > len(b"other")

    with acting_as(WORKER.pw_uid):
        host.files.write(UUID, b"other")
    assert (host.guest / STATE).read_bytes() == b"other"


def test_other_user_is_refused(host):
    host.with_state(b"secret")
    files = host.files

    with acting_as(STRANGER):
        assert not files.is_usable()
        for request in (
            files.read,
            files.version,
            files.remove,
            lambda uuid: files.write(uuid, bytes(STATE_BYTES_MAX)),
        ):
            with pytest.raises(HypervisorError, match=f"not user {STRANGER}") as refusal:
                request(UUID)
            assert not refusal.value.transient

    assert (host.guest / STATE).read_bytes() == b"secret"


def test_bad_requests_change_nothing_and_the_helper_goes_on(host):
    host.with_state(b"state")
    (host.folder / "beside/tpm2").mkdir(parents=True)
    (host.folder / "beside/tpm2" / STATE).write_bytes(b"no guest's")
    before = host.contents()
    statuses = {
        "read ../beside 0\n": errno.EINVAL,
        "remove ../beside 0\n": errno.EINVAL,
        f"remove {host.folder}/beside 0\n": errno.EINVAL,
        "remove . 0\n": errno.EINVAL,
        "remove  0\n": errno.EINVAL,
        f"remove {UUID}\0 0\n": errno.EINVAL,
        f"write {UUID}/.. 1\nx": errno.EINVAL,
        f"write {UUID.upper()} 1\nx": errno.EINVAL,
        f"list {UUID} 0\n": errno.EINVAL,
        f"write {UUID} 0\n": errno.EINVAL,
        f"write {UUID} {STATE_BYTES_MAX + 1}\n": errno.EFBIG,
        f"write {UUID} 100\ncut off": errno.ECONNRESET,
        f"write {UUID} -1\nx": errno.EPROTO,
        f"remove {UUID} 0": errno.EPROTO,
        "read é 0\n": errno.EPROTO,
        "x" * 1000: errno.EPROTO,
        "": errno.ECONNRESET,
    }

    assert {message: host.send(message.encode()) for message in statuses} == statuses

    assert host.contents() == before
    assert host.files.read(UUID) == b"state"


@pytest.mark.parametrize(
    "make", [os.symlink, os.link, lambda _target, path: os.mkfifo(path)], ids=["symlink", "link", "fifo"]
)
def test_file_in_place_of_the_state_is_neither_read_nor_written_through(host, make):
    other = host.folder / "other"
    other.write_bytes(b"of root")
    host.guest.mkdir(parents=True)
    for name in (STATE, "fleet.draft"):
        make(other, host.guest / name)

    with pytest.raises(HypervisorError) as refusal:
        host.files.read(UUID)
    host.files.write(UUID, b"state")

    assert not refusal.value.transient
    assert other.read_bytes() == b"of root"
    assert host.files.read(UUID) == b"state"


@pytest.mark.parametrize("linked", [UUID, f"{UUID}/tpm2"])
def test_link_in_place_of_a_folder_is_not_followed(host, linked):
    host.with_state(b"elsewhere")
    (host.states / linked).rename(host.folder / "moved")
    (host.states / linked).symlink_to(host.folder / "moved")
    before = host.contents()

    for request in (host.files.read, host.files.remove, lambda uuid: host.files.write(uuid, b"state")):
        with pytest.raises(HypervisorError):
            request(UUID)

    assert host.contents() == before


def test_writers_at_once_leave_a_whole_state_beside_a_silent_client(host):
    states = [bytes([number]) * 100_000 for number in range(32)]
    host.files.write(UUID, states[0])

    def write_and_read(state):
        host.files.write(UUID, state)
        return host.files.read(UUID)

    with socket.socket(socket.AF_UNIX) as silent, ThreadPoolExecutor(8) as pool:
        silent.connect(str(host.socket))
        assert set(pool.map(write_and_read, states)) <= set(states)


def test_missing_helper_or_folder_is_no_missing_state(host):
    host.states.rmdir()
    assert "is missing" in host.files.problem()
    with pytest.raises(HypervisorError, match="is missing"):
        host.files.read(UUID)

    host.socket.unlink()

    assert str(host.socket) in host.files.problem()
    with pytest.raises(HypervisorError) as failure:
        host.files.read(UUID)
    assert failure.value.transient


def test_note_lasts_as_long_as_the_state(host):
    host.with_state(b"state")

    with acting_as(WORKER.pw_uid):
        host.files.write_note(UUID, b"note")
        host.files.write(UUID, b"other state")
        assert host.files.read_note(UUID) == b"note"

        host.files.remove(UUID)
        assert host.files.read_note(UUID) == b""
