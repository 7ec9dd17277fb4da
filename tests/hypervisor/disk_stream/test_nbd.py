import errno
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.disk_stream.nbd import Extent, NbdClient, NbdError
from fleet.model.base.units import GIB, MIB
from tests.servers import wait_until


@pytest.fixture
def socket_path(hosts_folder) -> Path:
    return hosts_folder / "nbd"


@pytest.fixture
def server(qemu_img, socket_path, tmp_path) -> Iterator[subprocess.Popen]:
    disk = tmp_path / "disk.qcow2"
    pid_file = tmp_path / "pid"  # written once it listens
    subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", disk, "3G"], check=True)
    command = ["qemu-nbd", "-t", "-f", "qcow2", "-x", "vda", "-k", socket_path, "--pid-file", pid_file, disk]
    with subprocess.Popen(command) as process:
        try:
            wait_until(pid_file.exists, seconds=60, what="qemu-nbd")
            yield process
        finally:
            process.kill()


def test_what_is_written_is_read_back_and_is_the_only_data(server, socket_path):
    content = bytes(range(256)) * (4 * MIB // 256)
    buffer = bytearray(b"\xff" * 6 * MIB)
    with NbdClient(socket_path, "vda") as client:
        client.write(MIB, content)
        client.flush()
        client.read_into(0, memoryview(buffer))
        assert client.size_bytes == 3 * GIB
        assert client.extents(0)[:2] == [Extent(MIB, is_zero=True), Extent(4 * MIB, is_zero=False)]
        assert client.extents(3 * GIB - MIB) == [Extent(MIB, is_zero=True)]
    assert buffer == bytes(MIB) + content + bytes(MIB)


def test_a_failed_request_has_the_errno_of_the_server(server, socket_path):
    with NbdClient(socket_path, "vda") as client, pytest.raises(NbdError) as failure:
        client.read_into(3 * GIB, memoryview(bytearray(512)))
    assert failure.value.errno == errno.EINVAL


def test_an_unknown_export_is_refused(server, socket_path):
    with pytest.raises(NbdError, match="refused"):
        NbdClient(socket_path, "vdb")


def test_a_missing_server_is_an_error(socket_path):
    with pytest.raises(NbdError, match="cannot be reached"):
        NbdClient(socket_path)


def test_the_caller_is_asked_while_the_server_hangs_and_its_death_is_an_error(server, socket_path):
    def kill_if_stopped() -> None:
        if is_stopped:  # a slow handshake calls this too
            server.kill()

    is_stopped = False
    with NbdClient(socket_path, "vda", waiting=kill_if_stopped) as client:
        server.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, server.pid, os.WSTOPPED)
        is_stopped = True
        with pytest.raises(NbdError):
            client.read_into(0, memoryview(bytearray(512)))
