"""`fleet storage`, through the client and the routes. No worker runs."""

import io
import socket
from uuid import uuid4

import pytest

from fleet.cli import question
from tests.support.api.served import Fleet, Served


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
