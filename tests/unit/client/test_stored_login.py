import pytest

from fleet.client import Client, MissingKey
from fleet.client.stored_login import Login, LoginFile

FIRST = Login(url="http://127.0.0.1:1,http://127.0.0.1:2", secret="a.B", namespace="shop")
LATEST = Login(url="http://127.0.0.1:3", secret="c.D", namespace="lab")


@pytest.fixture
def environ(tmp_path):
    environ = {"HOME": str(tmp_path)}
    for login in (FIRST, LATEST):
        LoginFile(environ).store(login)
    return environ


def test_login_goes_only_to_its_own_cluster(environ):
    assert Client.from_env(environ=environ).urls == [LATEST.url]
    assert Client.from_env(environ=environ, url="http://127.0.0.1:2/").namespace == "shop"
    with pytest.raises(MissingKey):
        Client.from_env(environ=environ, url="http://127.0.0.1:4", namespace="lab")


def test_key_takes_neither_the_url_nor_the_namespace_of_a_login(environ):
    client = Client.from_env(environ=environ | {"FLEET_KEY": "ci.secret"})

    assert (client.url, client.namespace) == ("http://127.0.0.1:13000", "system")


def test_earlier_cluster_does_not_become_the_default_after_a_logout(environ):
    logins = LoginFile(environ)

    logins.remove(LATEST)

    assert (logins.find(None), logins.find(FIRST.url)) == (None, FIRST)


def test_damaged_file_is_replaced_and_no_file_is_read_without_a_home(environ, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert LoginFile({}).find(None) is None
    logins = LoginFile(environ)
    logins.path.write_text("[")

    logins.store(FIRST)

    assert logins.find(None) == FIRST
