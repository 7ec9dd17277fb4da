"""`Client.from_env`, and the token that processes share."""

import pytest

from fleet.client import Client, ClientError, InvalidArgument, MissingKey, Unauthenticated, credentials
from fleet.services.base.idempotency import new_secret


@pytest.fixture(autouse=True)
def machine_without_keys(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(credentials, "INSTALLED_KEY", tmp_path / "installed")


def test_key_comes_from_the_first_source_that_is_given(tmp_path):
    (tmp_path / "var").mkdir()
    for name in ("argument", "variable", "var/admin.key", "installed"):
        (tmp_path / name).write_text(f"\ufeff{name}\n", encoding="utf-8")
    both = {"FLEET_KEY": "text\n", "FLEET_KEY_FILE": "variable"}

    assert Client.from_env(environ=both, key="given", key_file="argument")._key == "given"
    assert Client.from_env(environ=both, key_file="argument")._key == "argument"
    assert Client.from_env(environ=both)._key == "text"
    assert Client.from_env(environ={"FLEET_KEY_FILE": "variable"})._key == "variable"
    assert Client.from_env(environ={})._key == "var/admin.key"
    (tmp_path / "var/admin.key").unlink()
    assert Client.from_env(environ={})._key == "installed"
    with pytest.raises(MissingKey, match="fleet key create ci"):
        Client.from_env(environ={"FLEET_NAMESPACE": "ci"})


@pytest.mark.parametrize(
    ("environ", "problem"),
    [
        ({"FLEET_KEY_FILE": "none"}, "the key file none cannot be read"),
        ({"FLEET_KEY": "k", "FLEET_URL": "https://api.invalid", "FLEET_CA_FILE": "none"}, "the CA file none cannot"),
    ],
)
def test_unusable_file_is_named(environ, problem):
    with pytest.raises(InvalidArgument, match=problem):
        Client.from_env(environ=environ)


def test_failed_login_names_the_source_of_the_key(api):
    api.logins = [(401, {"code": "unauthenticated", "detail": "wrong key"}, {})]
    environ = {"FLEET_URL": api.url, "FLEET_NAMESPACE": "ci", "FLEET_KEY": "k"}

    with Client.from_env(environ=environ) as client, pytest.raises(Unauthenticated) as raised:
        client.token()

    assert str(raised.value).splitlines() == [
        "wrong key",
        f"  login failed at {api.url} for the namespace ci with the key from FLEET_KEY",
        "  check the namespace (FLEET_NAMESPACE) and the key, which may have expired",
    ]


@pytest.mark.parametrize("variable", ["FLEET_KEY_FILE", "FLEET_NAMESPACE", "FLEET_URL"])
def test_key_in_the_wrong_place_is_not_quoted(api, variable):
    secret = new_secret()
    api.logins = [(401, {"code": "unauthenticated"}, {})]
    environ = {"FLEET_URL": api.url, "FLEET_KEY_FILE": __file__, variable: f"ci.{secret}"}

    with pytest.raises(ClientError, match="<a key, not shown>") as raised, Client.from_env(environ=environ) as client:
        client.token()

    assert secret not in str(raised.value) + repr(raised.value)


def test_token_is_cached_on_request_and_for_its_owner_only(api, tmp_path):
    def token(**options):
        with Client.from_env(
            environ={"FLEET_URL": api.url, "FLEET_KEY": "k", "HOME": str(tmp_path)}, **options
        ) as client:
            return client.token()

    assert [token(), token(cache_token=True), token(cache_token=True)] == ["token-1", "token-2", "token-2"]
    (file,) = (tmp_path / ".cache/fleet/tokens").iterdir()
    assert file.stat().st_mode & 0o777 == 0o600
    file.write_text("two\nlines")
    assert token(cache_token=True) == "token-3"
