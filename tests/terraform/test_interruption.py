"""`StopProvider` ends a running call, whatever the API does meanwhile."""

import socket
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from types import SimpleNamespace

import pytest
from tf.gen import tfplugin_pb2 as pb
from tf.utils import Diagnostics

from fleet.client.transport import CHUNK_BYTES
from fleet.terraform import interruption
from fleet.terraform.connection import SETTINGS
from fleet.terraform.image import ImageResource
from fleet.terraform.instance import InstanceResource
from fleet.terraform.provider import FleetProvider, FleetServicer
from tests.servers import wait_until
from tests.support.api import scripted_api as scripted

SECONDS_MAX = 15  # less than any limit of the client
UNSET = dict.fromkeys(setting.name for setting in SETTINGS)
ACCEPTED = (201, {"uuid": "u", "state": "creating", "operation_id": "op"}, {})


@pytest.fixture
def api():
    with scripted.scripted_api() as api:
        yield api


@pytest.fixture
def provider(api):
    provider = FleetProvider({"FLEET_URL": api.url, "FLEET_KEY": "key"})
    provider.connection.open(UNSET)
    yield provider
    provider.connection.client.close()


def stop(provider):
    FleetServicer(provider).StopProvider(pb.StopProvider.Request(), None)


def create(resource, **given):
    """Return the state and the first error."""
    config = dict.fromkeys(attribute.name for attribute in resource.get_schema().attributes) | given
    context = SimpleNamespace(diagnostics=Diagnostics())
    state = resource.create(context, resource.plan_create(config).state)
    return state, context.diagnostics.to_pb()[0].summary


def stopped(provider, call, is_ready):
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(call)
        wait_until(is_ready, seconds=SECONDS_MAX, what="the call waits")
        stop(provider)
        return running.result(SECONDS_MAX)


def create_instance(provider):
    return create(InstanceResource(provider.connection), name="web", cpus=1, memory_mb=64)


@pytest.mark.parametrize(
    "outage",
    [scripted.DROPPED, (502, "Bad Gateway", {}), (503, {"code": "queue_unavailable", "status": 503}, {})],
    ids=["no answer", "proxy", "unavailable"],
)
def test_create_answers_with_its_uuid_while_the_api_is_away(provider, api, outage):
    api.answers = [ACCEPTED, *1000 * [outage]]

    state, error = stopped(provider, lambda: create_instance(provider), lambda: len(api.seen) > 1)

    assert (state["id"], error) == ("u", interruption.UNANSWERED)


def test_retry_after_is_not_waited_for(provider, api):
    api.answers = [(429, {"code": "rate_limited"}, {"Retry-After": "60"})]

    result = stopped(provider, lambda: create_instance(provider), lambda: bool(api.seen))

    assert (result, len(api.seen)) == ((None, interruption.UNANSWERED), 1)


def test_answer_that_is_on_its_way_is_still_taken(provider):
    def request():
        stop(provider)
        Event().wait(3 * interruption.POLL_SECONDS)  # the API's time
        return "uuid"

    assert provider.connection.interruption.answer_of(request) == "uuid"


def test_silent_host_is_left_behind(monkeypatch):
    monkeypatch.setattr(interruption, "ANSWER_SECONDS", 0.01)
    diagnostics = Diagnostics()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        provider = FleetProvider({"FLEET_URL": f"http://127.0.0.1:{silent.getsockname()[1]}", "FLEET_KEY": "key"})
        accepted = []

        def has_connected():
            accepted.append(silent.accept()[0])
            return True

        stopped(provider, lambda: provider.configure_provider(diagnostics, UNSET), has_connected)
        accepted[0].close()

    assert [found.summary for found in diagnostics.to_pb()] == [interruption.UNANSWERED]


def test_hashing_and_upload_end(provider, api, tmp_path, monkeypatch):
    source = tmp_path / "disk.raw"
    source.write_bytes(bytes(3 * CHUNK_BYTES))
    images = type(provider.connection.client.images)
    resource = ImageResource(provider.connection)

    def upload_at_ctrl_c(self, fields, files):
        stop(provider)
        self.upload(*files.popitem())

    monkeypatch.setattr(images, "register", upload_at_ctrl_c)
    during_upload = create(resource, name="disk", source=str(source))
    wait_until(lambda: bool(api.seen), seconds=SECONDS_MAX, what="the upload breaks off")
    during_hashing = create(resource, name="disk", source=str(source))

    assert during_upload == during_hashing == (None, "interrupted while reading or uploading the image")
    assert [len(seen.body) for seen in api.seen] == [CHUNK_BYTES]
