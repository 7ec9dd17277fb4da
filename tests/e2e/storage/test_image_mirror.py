"""Images on several control hosts, each with a store of its own."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.hypervisor.images.cache import ImageCache
from fleet.image_http import SILENCE_SECONDS_MAX
from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.model.errors import DatabaseUnavailable
from fleet.services.images.image_store import ImageStore, PartialFile
from fleet.services.images.mirror import LOOK_SECONDS, POLL_SECONDS, Mirror, token_for
from tests.hypervisor.image_files import digest, qcow2
from tests.servers import wait_until
from tests.support.api.served import SECRET, Served

CONTENT = qcow2() + bytes(3 * 1024**2)
SHA256 = digest(CONTENT)


def add(admin):
    assert admin.raw("PUT", f"/images/files/{SHA256}", CONTENT).status_code == 200
    assert admin.call("POST", "/images", {"name": "mirrored", "sha256": SHA256}).status_code == 201


def remove(admin):
    admin.call("DELETE", "/images/mirrored")


@pytest.fixture(autouse=True)
def uploaded(admin):
    add(admin)
    yield
    remove(admin)


@pytest.fixture
def ctx(served, tmp_path):
    """A second control host."""
    settings = load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path), "FLEET_API_URL": served.url})
    with closing(Database(served.database_url)) as db:
        yield bootstrap.with_parts(settings, db, lambda _wake: None, {})


@pytest.fixture
def copy(tmp_path):
    return tmp_path / "images" / SHA256


@pytest.mark.system
def test_new_api_gets_the_image_and_announces_its_own_changes(served, admin, tmp_path):
    second = Served(tmp_path, served.database_url, served.redis_url)
    config = second.config.read_text().replace("NODE_NAME=control", "NODE_NAME=second")
    second.config.write_text(f"{config}API_URL={second.url},{served.url}\n")
    copy = tmp_path / "blobs" / "images" / SHA256
    with ExitStack() as stack:
        stack.callback(second.stop)
        second.start()
        wait_until(copy.exists, seconds=60, what="the copy")
        assert copy.read_bytes() == CONTENT

        first_store = ImageStore(str(served.folder / "blobs"))
        client = stack.enter_context(second.client())
        client.headers["Authorization"] = f"Bearer {admin.token}"
        assert client.post("/images", json={"name": "twin", "sha256": SHA256}).status_code == 201
        wait_until(first_store.take_outdated_marker, seconds=60, what="the announcement of the image")
        assert client.delete("/images/twin").status_code == 200
        wait_until(first_store.take_outdated_marker, seconds=60, what="the announcement of its removal")


def test_idle_mirror_reads_the_ledger_only_when_it_is_woken_or_polls(ctx, admin, copy, monkeypatch):
    remove(admin)
    read = Mock(wraps=images.needed_files)
    monkeypatch.setattr(images, "needed_files", read)
    clock = Mock(return_value=0)
    mirror = Mirror(replace(ctx, elapsed=clock), SECRET)
    while clock.return_value <= POLL_SECONDS:
        mirror.turn_if_due()
        clock.return_value += LOOK_SECONDS
    assert read.call_count == 2

    add(admin)
    ImageStore(ctx.settings.blobs_path).mark_outdated()
    mirror.turn_if_due()
    assert copy.read_bytes() == CONTENT


def test_announcement_outlasts_an_outage_of_the_database(ctx, admin, copy, monkeypatch):
    mirror = Mirror(replace(ctx, elapsed=lambda: 0), SECRET)
    mirror.turn_if_due()
    remove(admin)
    ImageStore(ctx.settings.blobs_path).mark_outdated()
    with monkeypatch.context() as outage:
        outage.setattr(images, "needed_files", Mock(side_effect=DatabaseUnavailable("down")))
        with pytest.raises(DatabaseUnavailable):
            mirror.turn_if_due()
    assert copy.exists()

    mirror.turn_if_due()

    assert not copy.exists()


def test_host_that_was_down_deletes_a_removed_image_but_no_unknown_file(ctx, admin, copy):
    Mirror(ctx, SECRET).turn()
    unknown = copy.with_name("0" * 64)
    unknown.write_bytes(copy.read_bytes())
    remove(admin)

    Mirror(ctx, SECRET).turn()

    assert (copy.exists(), unknown.exists()) == (False, True)


def test_removal_during_the_copy_leaves_no_file(ctx, admin, copy, monkeypatch):
    write = PartialFile.write

    def remove_and_write(partial_file, piece):
        remove(admin)
        write(partial_file, piece)

    monkeypatch.setattr(PartialFile, "write", remove_and_write)
    mirror = Mirror(ctx, SECRET)
    mirror.turn()
    assert copy.exists()
    mirror.turn()
    assert not copy.exists()


def test_damaged_source_is_not_kept_and_is_tried_again_after_a_pause(ctx, served, copy):
    source = served.folder / "blobs" / "images" / SHA256
    source.write_bytes(CONTENT[:-1] + b"x")
    now = 0
    mirror = Mirror(replace(ctx, elapsed=lambda: now), SECRET)
    mirror.turn_if_due()
    source.write_bytes(CONTENT)
    mirror.turn()
    assert [path for path in copy.parent.iterdir() if path.stat().st_size] == []

    now += LOOK_SECONDS
    mirror.turn_if_due()
    assert copy.read_bytes() == CONTENT


def test_only_one_process_of_a_host_reads_the_ledger_and_another_takes_over(ctx, monkeypatch):
    monkeypatch.setattr("fleet.services.images.mirror.POLL_SECONDS", 0.01)
    first = Mirror(ctx, SECRET)
    second = Mirror(ctx, SECRET)
    first.turn = Mock()
    second.turn = Mock()
    second.stop = Mock(wraps=second.stop)
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        stack.callback(first.stop.set)
        stack.callback(second.stop.set)
        threads.submit(first.run)
        wait_until(lambda: first.turn.called, seconds=60, what="the first turn")
        threads.submit(second.run)
        wait_until(lambda: second.stop.wait.call_count > 5, seconds=60, what="the tries of the second process")
        assert not second.turn.called

        first.stop.set()
        wait_until(lambda: second.turn.called, seconds=60, what="the takeover")


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_control_host_needs_the_token_of_the_file(served, owner, method):
    with served.client() as client:
        path = f"/images/copies/{SHA256}"
        assert client.request(method, path).status_code == 401
        for token in (owner.token, token_for("another secret", SHA256), token_for(SECRET, "0" * 64)):
            assert client.request(method, path, headers={"Authorization": f"Bearer {token}"}).status_code == 401


def test_node_does_not_wait_for_a_silent_control_host(ctx, served, admin, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api_urls = [f"http://127.0.0.1:{silent.getsockname()[1]}", served.url]
        cache = ImageCache(tmp_path / "cache", api_urls=api_urls, token=lambda: admin.token, reservation_bytes=0)
        began = time.monotonic()
        with cache.holding(images.get(ctx.database, "mirrored")) as files:
            assert files.disk.read_bytes() == CONTENT
        assert time.monotonic() - began < SILENCE_SECONDS_MAX
