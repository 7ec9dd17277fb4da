"""Images on several control hosts, each with a store of its own."""

import socket
import time
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.images.http import SILENCE_SECONDS_MAX
from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.services.images.image_store import ImageStore, PartialFile
from fleet.services.images.mirror import RETRY_SECONDS_MAX, Mirror, token_for
from tests.e2e.served import SECRET, Served
from tests.hypervisor.image_files import digest, qcow2
from tests.servers import wait_until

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
def test_new_api_gets_the_image_and_later_its_removal(served, admin, tmp_path):
    second = Served(tmp_path, served.database_url, served.redis_url)
    config = second.config.read_text().replace("NODE_NAME=control", "NODE_NAME=second")
    second.config.write_text(f"{config}API_URL={second.url},{served.url}\n")
    copy = tmp_path / "blobs" / "images" / SHA256
    with ExitStack() as stack:
        stack.callback(second.stop)
        second.start()
        wait_until(copy.exists, seconds=60, what="the copy")
        assert copy.read_bytes() == CONTENT
        remove(admin)
        wait_until(lambda: not copy.exists(), seconds=60, what="the removal of the copy")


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
    mirror.turn()
    source.write_bytes(CONTENT)
    mirror.turn()
    assert [path for path in copy.parent.iterdir() if path.stat().st_size] == []

    now += RETRY_SECONDS_MAX
    mirror.turn()
    assert copy.read_bytes() == CONTENT


def test_only_one_process_of_a_host_copies(ctx, copy):
    with ImageStore(ctx.settings.blobs_path).turn_to_copy():
        Mirror(ctx, SECRET).turn()
    assert not copy.exists()


def test_copy_needs_the_token_of_its_file(served, owner):
    with served.client() as client:
        path = f"/images/copies/{SHA256}"
        assert client.get(path).status_code == 401
        for token in (owner.token, token_for("another secret", SHA256), token_for(SECRET, "0" * 64)):
            assert client.get(path, headers={"Authorization": f"Bearer {token}"}).status_code == 401


def test_node_does_not_wait_for_a_silent_control_host(ctx, served, admin, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        api_urls = [f"http://127.0.0.1:{silent.getsockname()[1]}", served.url]
        cache = ImageCache(tmp_path / "cache", api_urls=api_urls, token=lambda: admin.token, reservation_bytes=0)
        began = time.monotonic()
        with cache.holding(images.get(ctx.database, "mirrored")) as files:
            assert files.disk.read_bytes() == CONTENT
        assert time.monotonic() - began < SILENCE_SECONDS_MAX
