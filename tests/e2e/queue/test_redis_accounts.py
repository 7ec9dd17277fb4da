"""What a node's account can do on a real Redis, and what its writes can do to the control plane."""

import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from threading import Event
from types import SimpleNamespace
from uuid import uuid4

import pytest
import redis

from fleet.agent.node.questions import answer_question
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.errors import QueueUnavailable, WorkerUnavailable
from fleet.queue.acl import node_rules
from fleet.queue.connection import connect, ping
from fleet.queue.jobs import Inbox, WakeUp, WakeUps
from fleet.queue.questions import ANSWER_BYTES_MAX, Questions, answer_questions
from fleet.services.operations.node.node_queries import ask_domains, ask_whole_domains, take_console
from tests.servers import wait_until
from tests.support.databases.sentinels import Sentinel


@pytest.fixture
def control(own_redis):
    with own_redis.connect(3) as client:
        client.execute_command("ACL", "SETUSER", "n1", "on", ">pw", *node_rules(1).split())
        yield client


@pytest.fixture
def node(own_redis, control):
    with connect(own_redis.url(3).replace("//", "//n1:pw@"), blocking=True) as client:
        yield client


def take(client):
    inbox = Inbox(client)
    inbox.serve([1])
    return inbox.take(5)


def test_node_takes_wake_ups(control, node):
    operation = str(uuid4())
    WakeUps(control).put(WakeUp(operation, 1), WakeUp(operation, 1))

    ping(node)
    assert take(node) == operation


def test_node_answers_questions(control, node):
    stop = Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(answer_questions, node, lambda: [1], lambda question: {"echo": question["say"]}, stop)
        try:
            wait_until(control.pubsub_channels, seconds=30, what="the node subscribes")
            assert Questions(control).ask(1, {"say": "a"}) == {"echo": "a"}
        finally:
            stop.set()
    assert [entry for entry in control.acl_log() if not entry["object"].startswith("client")] == []


def test_node_finds_primary_but_cannot_command_sentinel(own_redis, control):
    options = [f"sentinel monitor sf 127.0.0.1 {own_redis.port} 1", "user look on >up -@all +ping +sentinel|masters"]
    WakeUps(control).put(wake_up := WakeUp(str(uuid4()), 1))
    with Sentinel(options=options) as sentinel:
        url = f"redis+sentinel://n1:pw@127.0.0.1:{sentinel.port}/sf/3?sentinel_username=look&sentinel_password=up"
        with connect(url, blocking=True) as node, node.connection_pool.sentinel_manager.sentinels[0] as lookup:
            assert take(node) == wake_up.operation_uuid
            with pytest.raises(redis.exceptions.NoPermissionError):
                lookup.execute_command("SENTINEL", "FAILOVER", "sf")
        mistakes = {
            (
                "password=up",
                "password=wrong",
            ): f"Sentinel at 127.0.0.1:{sentinel.port} refused the login; check sentinel_",
            ("n1:pw", "n1:wrong"): "the queue's server refused the login; check the user and the password",
            ("/sf/", "/fleet/"): "the queue's server did not answer .* knows only these services: sf",
        }
        for mistake, cause in mistakes.items():
            with connect(url.replace(*mistake)) as client, pytest.raises(QueueUnavailable, match=f"^{cause}"):
                ping(client)


def test_node_is_refused_everything_else(node):
    others = ("rq:queue:node:10", "rq:job:10-a", f"rq:job:{uuid4()}-0", "node:10:answers:a", "fleet:failed-logins")
    for command in (
        *(form.format(key) for key in others for form in ("BLPOP {} 1", "DEL {}", "RPUSH {} a", "EXPIRE {} 1")),
        *("RPUSH rq:queue:node:1 a", "RPUSH rq:job:1-a a", "SET node:1:a a", "SMEMBERS rq:queues"),
        *("SUBSCRIBE node:10:questions", "PSUBSCRIBE *", "PUBLISH node:10:questions a", "PUBLISH __sentinel__:hello a"),
        *("PUBLISH node:1:questions a", "PUBLISH node:1:console-input:a a", "PUBLISH node:10:console-output:a a"),
        *(
            "SUBSCRIBE node:10:console-input:a",
            "SUBSCRIBE node:10:console-output:a",
            "PUBLISH node:10:console-input:a a",
        ),
        *("KEYS *", "SCAN 0", "INFO", "CONFIG GET *", "ACL LIST", "CLIENT LIST", "FLUSHALL", "EVAL return 0", "MULTI"),
    ):
        with pytest.raises(redis.exceptions.NoPermissionError):
            node.execute_command(*command.split())


def test_keys_of_wrong_type_delay_no_other_node(control, node):
    broken, first, second = (WakeUp(str(uuid4()), node_id) for node_id in (2, 1, 1))
    control.mset({"rq:queue:node:2": "a", f"rq:job:{broken.job_id}": "a"})

    WakeUps(control).put(broken, first)
    WakeUps(control).put_missing([broken, second])

    assert [take(node), take(node)] == [first.operation_uuid, second.operation_uuid]


def test_other_refusals_are_an_outage(node):
    with pytest.raises(QueueUnavailable):
        WakeUps(node).put(WakeUp(str(uuid4()), 1))


def test_malformed_answers_count_as_no_answer(control, node):
    ctx = SimpleNamespace(ask=Questions(control).ask)
    with node.pubsub() as listener, ThreadPoolExecutor() as pool:
        listener.subscribe("node:1:questions")
        assert listener.get_message(timeout=30)
        for answer in (b"\xff", "7", "[" * 100_000, "{}", '{"domains": [{"uuid": 7}]}'):
            asked = pool.submit(ask_domains, ctx, 1, "n1")
            node.rpush(json.loads(listener.get_message(timeout=30)["data"])["answer_to"], answer)
            with pytest.raises(WorkerUnavailable, match="malformed"):
                asked.result()


def test_endless_console_is_cut():
    ctx = SimpleNamespace(ask=lambda *_: {"content": "YQ==", "next_offset": 1})

    assert len(take_console(ctx, str(uuid4()), 1).content) < 100


def test_domains_with_large_requests_arrive_in_pages(control, node):
    request = {"namespace": "noisy", "metadata": {"notes": "\N{SNOWMAN}" * 20_000}}
    shape = {"name": "i", "state": DomainState.RUNNING, "vcpus": 1, "memory_mb": 64, "disk_gb": 1, "owned": True}
    domains = [Domain(uuid=str(uuid4()), request=request, **shape) for _ in range(150)]
    assert len(json.dumps(request)) * len(domains) > ANSWER_BYTES_MAX
    driver = SimpleNamespace(domains=lambda: domains, some_disk_sizes=lambda **_limits: {})
    answer = partial(answer_question, lambda _node: driver, "n1")
    ctx = SimpleNamespace(ask=Questions(control).ask)
    stop = Event()
    with ThreadPoolExecutor() as pool:
        pool.submit(answer_questions, node, lambda: [1], answer, stop)
        try:
            wait_until(lambda: control.pubsub_numsub("node:1:questions")[0][1], seconds=30, what="it listens")
            whole = ask_whole_domains(ctx, 1, "n1")
            brief = ask_domains(ctx, 1, "n1")
        finally:
            stop.set()

    assert whole == sorted(domains, key=lambda domain: domain.uuid)
    assert all(domain.request == request for domain in whole)
    assert brief == domains


def test_endless_pages_of_domains_are_cut():
    domain = {"uuid": "u", "name": "i", "state": "running", "vcpus": 1, "memory_mb": 64, "disk_gb": 1, "owned": True}

    assert len(ask_whole_domains(SimpleNamespace(ask=lambda *_: {"domains": [domain]}), 1, "n1")) == 1
    with pytest.raises(WorkerUnavailable, match="malformed"):
        ask_whole_domains(SimpleNamespace(ask=lambda *_: {"domains": [domain], "has_more": True}), 1, "n1")
