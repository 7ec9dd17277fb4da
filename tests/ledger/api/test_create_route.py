"""The shortcut of `POST /instances` answers as FastAPI does, which gets every other spelling of the media type."""

import json

import pytest

from fleet.ledger.records.access import namespaces
from fleet.model.instances.guest_warnings import QUICK_CHARACTERS_MAX
from tests.support.api.api_client import TOKEN, client_for
from tests.support.services import placement_setup

VALID = b'{"cpus": 1, "memory_mb": 64, "external": true}'
INVALID = [b"", b"{", b"null", b"[]", b"\xff", b'{"cpus": 1, "cpus": 1}', b'{"cpus": "1", "strategy": "none"}']


@pytest.fixture
def post(db):
    ctx = placement_setup.context(db)
    namespaces.ensure(db, "system")
    placement_setup.node(db, ctx, "a")
    with client_for(ctx) as client:

        def send(content, media_type, token=TOKEN):
            headers = {"Authorization": f"Bearer {token}".strip(), "Content-Type": media_type}
            return client.post("/instances", content=content, headers=headers)

        yield send


def test_shortcut_refuses_as_fastapi_does(post):
    for content, token in [(VALID, ""), *((content, token) for content in INVALID for token in (TOKEN, ""))]:
        short = post(content, "application/json", token)
        declared = post(content, "application/json; charset=utf-8", token)
        assert short.status_code in {400, 401}
        assert (short.status_code, short.json()) == (declared.status_code, declared.json())


def test_valid_body_needs_a_json_media_type(post):
    media_types = ("application/json", "application/json; charset=utf-8", "text/plain")
    assert [post(VALID, media_type).status_code for media_type in media_types] == [201, 201, 400]


def test_short_and_long_user_data_get_their_warning(post):
    for length in (QUICK_CHARACTERS_MAX, QUICK_CHARACTERS_MAX + 1):
        body = json.dumps({"cpus": 1, "memory_mb": 64, "user_data": "x" * length})
        (warning,) = post(body, "application/json").json()["warnings"]
        assert warning.startswith("cloud-init ignores the user data")
