"""Streamed snapshots: increments, damaged parents, outages, limits, and what a node's token may send."""

import hashlib
import random
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass

import pytest
from blake3 import blake3

from fleet.agent.snapshots import snapshot_pieces as senders
from fleet.agent.snapshots.snapshot_store import StoreOnThisHost
from fleet.disk_stream.sums import BLOCK_BYTES, SUM_BYTES, SumsWriter
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.actor import FLEET
from fleet.model.base.units import GIB, MIB
from fleet.model.errors import ApiUnavailable, Conflict, InvalidRequest
from fleet.model.snapshots.disk_snapshot import Content, DiskSnapshot
from fleet.services.access.authentication import Caller
from fleet.services.base.calls import NodeScope
from fleet.services.disk_snapshots.pieces import PIECE_BYTES_MAX
from fleet.services.disk_snapshots.store import Upload
from fleet.services.inventory import nodes
from fleet.services.operations.snapshots import snapshot, snapshot_pieces
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, set_limit, start_scheduled, stop, store_of, taken
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
DATA = random.Random(1).randbytes(4 * MIB)


@dataclass
class Clock:
    now: float = 0

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    @property
    def means(self) -> dict[str, Callable]:
        return {"monotonic": lambda: self.now, "sleep": self.sleep}


@pytest.fixture
def uuid(site: Outage, monkeypatch: pytest.MonkeyPatch) -> str:
    """An instance with data for many pieces."""
    monkeypatch.setattr(senders, "PIECE_BYTES", 2 * BLOCK_BYTES)
    monkeypatch.setattr(snapshot_pieces, "SUMS_PIECE_BYTES", 500)
    (made,) = site.fill(1, disk_gb=1, snapshot_every_seconds=3600)
    site.driver("n1").disk(made).write(0, DATA)
    return made


def content_after_restore(site: Outage, uuid: str, source: DiskSnapshot) -> bytes:
    if site.instance(uuid).state != "stopped":
        stop(site, uuid)
    site.driver("n1").disk(uuid).write(0, b"\xff" * len(DATA))
    assert site.carry_out(restore_instance(site.context, uuid, None, source.uuid, by=FLEET).operation_id) == "done"
    return site.driver("n1").disk(uuid).read(0, len(DATA))


def store_with(site: Outage, **methods: Callable) -> StoreOnThisHost:
    return type("TroubledStore", (StoreOnThisHost,), methods)(NodeScope(site.db, site.context))


def test_increment_has_the_changed_blocks_and_each_snapshot_restores_whole(site: Outage, uuid: str) -> None:
    first = taken(site, uuid)
    change = b"new" + bytes(2 * BLOCK_BYTES - 3)
    site.driver("n1").disk(uuid).write(BLOCK_BYTES, change)
    second = taken(site, uuid)

    assert (first.is_increment("root"), second.links["root"].parent) == (False, first.uuid)
    assert second.size_bytes == 6 * BLOCK_BYTES  # the header, the new block and four tables
    assert content_after_restore(site, uuid, second) == DATA[:BLOCK_BYTES] + change + DATA[3 * BLOCK_BYTES :]
    assert content_after_restore(site, uuid, first) == DATA


@pytest.mark.parametrize("damage", ["altered", "missing", "of another disk"])
def test_sums_that_are_damaged_after_the_choice_mean_a_full_copy(site: Outage, uuid: str, damage: str) -> None:
    sums = store_of(site).folder / taken(site, uuid).uuid / "disk.sums"

    def spoil(point: str) -> None:
        if point != "worker_before_hypervisor_snapshot":
            return
        content = bytearray(sums.read_bytes())
        if damage == "missing":
            sums.unlink()
        elif damage == "altered":
            content[len(content) // 2] ^= 1
            sums.write_bytes(content)
        else:  # a sound stream of the same size, so that only its SHA-256 tells
            other = bytearray()
            writer = SumsWriter(other.extend)
            writer.write(bytes(2 * GIB // BLOCK_BYTES * SUM_BYTES))
            writer.finish()
            sums.write_bytes(other.ljust(len(content), b"\0"))

    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)
    assert site.carry_out(requested.operation_id, fault=spoil) == "done"

    second = disk_snapshots.get(site.db, requested.uuid)
    assert not second.is_increment("root")
    assert store_of(site).incoming_uuids() == set()
    assert content_after_restore(site, uuid, second) == DATA


def test_copy_outlives_an_outage_and_the_lost_answer_to_each_transfer(site: Outage, uuid: str) -> None:
    clock = Clock()
    answered = set()

    def losing_first_answer(transfer: Callable) -> Callable:
        def troubled(store, upload, position, *arguments):
            if 5 < clock.now < 200:
                raise ApiUnavailable("it is down")
            result = transfer(store, upload, position, *arguments)
            if (upload, position) in answered:
                return result
            answered.add((upload, position))
            raise ApiUnavailable("the answer is lost")

        return troubled

    store = store_with(
        site,
        write_piece=losing_first_answer(StoreOnThisHost.write_piece),
        read_back=losing_first_answer(StoreOnThisHost.read_back),
    )
    operation = take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id

    assert site.carry_out(operation, store=store, **clock.means) == "done"
    assert clock.now > 200
    assert content_after_restore(site, uuid, *listed(site)) == DATA


def test_upload_of_whole_files_from_before_an_upgrade_begins_anew(site: Outage, uuid: str) -> None:
    """0.4.0 has reserved the size of each file, and the upgrade has stopped its worker after the upload."""
    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)
    operations.lease(site.db, requested.operation_id, "worker of 0.4.0", 60)
    execute(site.db, "UPDATE disk_snapshots SET size_bytes = 3, variables_size_bytes = 5, taken_at = 1")
    content = Content(3, hashlib.sha256(b"old").hexdigest())
    with closing(Upload(store_of(site), requested.uuid, "disk", content)) as upload:
        upload.write(b"old")
        upload.finish()
    execute(site.db, "UPDATE operations SET lease_expires_at = 1")

    assert site.carry_out(requested.operation_id) == "done"

    assert store_of(site).incoming_uuids() == set()
    assert content_after_restore(site, uuid, *listed(site)) == DATA


def test_long_outage_ends_the_attempt_and_the_next_begins_anew(site: Outage, uuid: str) -> None:
    def write_piece(store, upload, offset, piece):
        if offset > MIB:
            raise ApiUnavailable("it is down")
        StoreOnThisHost.write_piece(store, upload, offset, piece)

    operation = take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id
    assert site.carry_out(operation, store=store_with(site, write_piece=write_piece), **Clock().means) == "retry"
    site.work()

    assert store_of(site).incoming_uuids() == set()
    assert content_after_restore(site, uuid, *listed(site)) == DATA


@pytest.mark.parametrize("offset", [10, MIB])
def test_store_that_returns_other_bytes_gets_no_snapshot(site: Outage, uuid: str, offset: int) -> None:
    def alter(point: str) -> None:
        if point == "worker_after_hypervisor_snapshot":
            [path] = (store_of(site).folder / "incoming").glob("*.disk")
            with path.open("r+b") as file:
                file.seek(offset)
                file.write(b"garbage")

    operation = take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id

    assert site.carry_out(operation, fault=alter) == "failed"
    assert "does not return the disk as it was sent" in site.operation(operation).error
    assert (listed(site), store_of(site).incoming_uuids()) == ([], set())


def test_upload_ends_at_the_limit_and_fits_just_below_it(site: Outage, uuid: str) -> None:
    offsets = []

    def write_piece(store, upload, offset, piece):
        StoreOnThisHost.write_piece(store, upload, offset, piece)
        offsets.append(offset)

    set_limit(site, "0.002")
    operation = take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id
    assert site.carry_out(operation, store=store_with(site, write_piece=write_piece)) == "failed"
    assert "SNAPSHOT_GB_MAX is 0.002" in site.operation(operation).error
    assert 0.0015 * GIB < max(offsets) < 0.002 * GIB

    set_limit(site, "0.005")
    site.driver("n1").disk(uuid).write(len(DATA), DATA[: 11 * BLOCK_BYTES])
    assert taken(site, uuid).stored_bytes > 0.0049 * GIB


def test_only_a_scheduled_copy_keeps_to_the_rate(site: Outage, uuid: str) -> None:
    cluster_config.store(site.db, "SNAPSHOT_RATE_MB", "2", by=FLEET)
    site.context.configuration.forget()
    clock = Clock()
    start_scheduled(site)
    [scheduled] = listed(site)

    assert site.carry_out(scheduled.operation_uuid, **clock.means) == "done"
    assert clock.now == pytest.approx(2)
    assert site.carry_out(take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id, **clock.means) == "done"
    assert clock.now == pytest.approx(2)


def test_node_sends_only_the_parts_of_its_own_snapshot(site: Outage, uuid: str) -> None:
    leased = operations.lease(site.db, take_snapshot(site.context, uuid, None, None, by=FLEET).operation_id, "w", 60)
    node = site.as_node("n1")

    def send(method: str, path: str, content: bytes = b"", name: str = "n1"):
        caller = Caller(namespace="", node=name, node_id=nodes.get(site.db, name).node_id)
        url = f"/nodes/{name}/operations/{leased.uuid}/snapshot/{path}&lease={leased.number}"
        return client_for(site.context, lambda: caller).request(method, url, content=content)

    assert "expects no pieces" in send("PUT", "disk/pieces?offset=0", b"x").text
    node.call(snapshot.begin, leased)
    assert send("PUT", "disk/pieces?offset=0", b"x", "n2").json()["code"] == "lease_lost"
    assert "expects no pieces" in send("PUT", "disk-other/pieces?offset=0", b"x").text
    assert "is larger" in send("PUT", "disk/pieces?offset=0", bytes(PIECE_BYTES_MAX + 1)).text
    for part in ("disk", "disk.sums", "variables"):
        assert "too many" in send("PUT", f"{part}/pieces?offset={2 * GIB}", b"x").text
    assert store_of(site).incoming_uuids() == set()

    digest = blake3(b"x").hexdigest()
    contents = {}
    for part in ("disk", "disk.sums"):
        assert send("PUT", f"{part}/pieces?offset=0", b"x").status_code == 204
        assert send("POST", f"{part}/read-back?size=2&blake3={digest}").json()["code"] == "conflict"
        assert send("POST", f"{part}/read-back?size=1&blake3={digest}", name="n2").json()["code"] == "lease_lost"
        contents[part] = Content(1, send("POST", f"{part}/read-back?size=1&blake3={digest}").json()["sha256"])
    with pytest.raises(Conflict, match="instead of"):
        node.call(snapshot.streamed, leased, {"disk": contents["disk"]}, [], frozen=False)
    with pytest.raises(Conflict, match="has no parent"):
        node.call(snapshot.streamed, leased, contents, ["root"], frozen=False)
    with pytest.raises(InvalidRequest, match="no SHA-256"):
        node.call(snapshot.streamed, leased, contents | {"disk": Content(1, "short")}, [], frozen=False)
    with pytest.raises(Conflict, match="the copy of disk root"):
        node.call(snapshot.streamed, leased, contents, [], frozen=False)
    assert store_of(site).uuids() == set()
