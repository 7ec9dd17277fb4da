"""The two ends of a console's channel on a real Redis, with the accounts that the roll-out creates."""

from contextlib import closing
from pathlib import Path

import pytest
import yaml

from fleet.queue import console
from fleet.queue.acl import node_rules
from fleet.queue.console import HEADER, OUTPUT_WINDOW_BYTES, ConsoleChannel, Ending, Kind, SessionEnded, output_channel

ROLE = yaml.safe_load((Path(__file__).parents[3] / "deploy/ansible/roles/sf_redis/vars/main.yml").read_text())
API_RULES = ROLE["sf_redis_server_accounts"]["api"].replace("{{ sf_redis_queue_rules }}", ROLE["sf_redis_queue_rules"])
SECONDS_MAX = 30


@pytest.fixture
def admin(own_redis):
    with own_redis.connect() as client:
        for name, rules in (("api", API_RULES), ("n1", node_rules(1))):
            client.execute_command("ACL", "SETUSER", name, "on", ">pw", *rules.split())
        yield client


def login(server, user):
    return server.url().replace("//", f"//{user}:pw@")


@pytest.fixture
def api(own_redis, admin):
    with closing(ConsoleChannel.of_api(login(own_redis, "api"), 1, "s")) as channel:
        yield channel


@pytest.fixture
def worker(own_redis, admin):
    with closing(ConsoleChannel.of_worker(login(own_redis, "n1"), 1, "s")) as channel:
        yield channel


def frames_of(channel):
    for _ in range(SECONDS_MAX * 10):
        if frame := channel.receive(0.1):
            yield frame


def ending_of(channel):
    with pytest.raises(SessionEnded) as ended:
        list(frames_of(channel))
    return ended.value.ending


def test_window_opens_as_bytes_are_passed_on_and_no_key_is_written(admin, api, worker):
    worker.send(bytes(OUTPUT_WINDOW_BYTES))
    assert worker.room_bytes == 0
    assert next(frames_of(api)).payload == bytes(OUTPUT_WINDOW_BYTES)

    api.acknowledge(100)
    api.send(b"ls")

    assert next(frame.payload for frame in frames_of(worker) if frame.payload) == b"ls"
    assert worker.room_bytes == 100
    assert admin.info("persistence")["rdb_changes_since_last_save"] == 0


@pytest.mark.parametrize(
    ("frame", "ending"),
    [
        (HEADER.pack(Kind.DATA, 1, 0), Ending.QUEUE_LOST),
        (HEADER.pack(Kind.DATA, 0, 0) + bytes(OUTPUT_WINDOW_BYTES + 1), Ending.BAD_FRAME),
        (HEADER.pack(Kind.DATA, 0, 1), Ending.BAD_FRAME),
        (HEADER.pack(Kind.SKIPPED, 0, 0) + b"a", Ending.BAD_FRAME),
        (HEADER.pack(Kind.END, 0, 0) + b"\xff", Ending.BAD_FRAME),
        (b"short", Ending.BAD_FRAME),
    ],
    ids=["gap", "overrun", "acknowledges unsent", "bad count", "bad ending", "short"],
)
def test_wrong_frame_ends_session(admin, api, worker, frame, ending):
    admin.publish(output_channel(1, "s"), frame)

    assert ending_of(api) is ending


def test_last_frame_arrives_although_its_sender_has_left(api, worker):
    worker.close(Ending.PORT_CLOSED)
    api.send(b"a")

    assert ending_of(api) is Ending.PORT_CLOSED


def test_end_that_listens_but_sends_nothing_is_given_up(api, worker, monkeypatch):
    monkeypatch.setattr(console, "SILENCE_SECONDS_MAX", 0.1)
    worker.send()

    assert ending_of(api) is Ending.PEER_LOST


def test_death_of_redis_ends_both_sides(own_redis, api, worker):
    own_redis.kill()

    assert [ending_of(api), ending_of(worker)] == [Ending.QUEUE_LOST] * 2


def test_node_cannot_join_session_of_another_node(own_redis, admin):
    with pytest.raises(SessionEnded) as refused:
        ConsoleChannel.of_worker(login(own_redis, "n1"), 10, "s")

    assert refused.value.ending is Ending.QUEUE_FORBIDS
