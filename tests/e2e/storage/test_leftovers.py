"""`fleet storage`, through the client and the routes. No worker runs."""

import io
import os
import shutil
import socket
from collections.abc import Iterator
from uuid import uuid4

import pytest

from fleet.cli.printing import question
from tests.support.api.served import Fleet, Served


@pytest.fixture
def largest_first(served: Served) -> Iterator[list[str]]:
    """The paths of three leftovers. A table shows each as 1 MiB, so only their bytes can order them."""
    folders = []
    for size_bytes in (900_000, 300_000, 5000):
        folder = served.folder / "snapshots" / str(uuid4())
        folder.mkdir(parents=True)
        (folder / "disk.qcow2").write_bytes(os.urandom(size_bytes))
        folders.append(folder)
    yield [str(folder) for folder in folders]
    for folder in folders:
        shutil.rmtree(folder)


@pytest.mark.parametrize("options", [[], ["--json"], ["--csv"], ["--simple"]])
def test_sizes_are_sorted_as_numbers(fleet: Fleet, largest_first: list[str], options: list[str]):
    descending = fleet(*options, "storage", "leftovers", "--sort", "-size").out
    ascending = fleet(*options, "storage", "leftovers", "--sort", "size").out

    assert sorted(largest_first, key=descending.index) == largest_first
    assert sorted(largest_first, key=ascending.index, reverse=True) == largest_first


def test_purge_needs_a_yes_and_leaves_an_event(served: Served, admin, fleet: Fleet, monkeypatch: pytest.MonkeyPatch):
    folder = served.folder / "snapshots" / str(uuid4())
    folder.mkdir(parents=True)
    (folder / "disk.qcow2").write_bytes(b"x" * 5000)
    (listed,) = fleet("--json", "storage", "leftovers").json["items"]
    assert (listed["path"], listed["age_seconds"] < 600) == (str(folder), True)
    assert f"{listed['id']} 1 MiB unknown_snapshot" in " ".join(fleet("storage", "leftovers").out.split())
    assert f"only on control host {socket.gethostname()}" in fleet("storage", "leftovers").err

    assert "is not the id" in fleet("storage", "purge", folder.name, "--yes").err
    assert "add --yes" in fleet("storage", "purge", listed["id"]).err
    monkeypatch.setattr(question, "has_terminal", lambda: True)
    monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))
    assert "nothing was changed" in fleet("storage", "purge", listed["id"]).err
    assert folder.exists()

    assert "Purged" in fleet("storage", "purge", listed["id"]).out
    assert list(folder.parent.rglob("disk.qcow2")) == []
    assert "there is no leftover" in fleet("storage", "purge", listed["id"], "--yes").err
    assert "leftover purged" in admin.get("/admin/events?acts=true").text
