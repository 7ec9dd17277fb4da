import pytest

from fleet.client import Client
from tests.support.api.scripted_api import scripted_api


@pytest.fixture
def api():
    with scripted_api() as api:
        yield api


@pytest.fixture
def slept():
    return []


@pytest.fixture
def client(api, slept):
    with Client(api.url, key="key", sleep=slept.append) as client:
        yield client
