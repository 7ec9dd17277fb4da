"""`fleet login` and the routes behind it, with a real provider and two API hosts."""

import os
import re
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict
from types import SimpleNamespace

import pytest

from fleet.api.routers.sign_in import PROVIDER_THREADS
from fleet.client import Client, InvalidRequest, Unauthenticated
from fleet.ledger.records.access import grants
from fleet.services.access.failed_logins import SIGN_IN_STEPS_MAX
from fleet.trial.control_plane import command_path
from tests.servers import wait_until
from tests.support.api.console_rig import SECONDS_MAX, close_frame, console_rig
from tests.support.api.served import As, Ended, Served, calling_from, clean_environment, somewhere
from tests.support.ledger.grant_setup import BY, grant, set_provider
from tests.support.programs.oidc_provider import OidcProvider
from tests.support.services.mock_provider import MockProvider
from tests.support.services.sign_in_site import let_pass

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def hosts(tmp_path_factory, redis_server):
    with ExitStack() as stack:
        rig = stack.enter_context(console_rig(tmp_path_factory.mktemp("first"), redis_server.program, "console"))
        second = Served(tmp_path_factory.mktemp("second"), rig.api.database_url, rig.api.redis_url, workers=1)
        second.config.write_text(second.config.read_text().replace("NODE_NAME=control", "NODE_NAME=second"))
        second.start()
        stack.callback(second.stop)
        provider = stack.enter_context(OidcProvider(rig.api.url, {}))
        yield SimpleNamespace(rig=rig, first=rig.api, second=second, provider=provider)


@pytest.fixture
def site(hosts, new_name, tmp_path):
    """A new person, whose group owns a new namespace."""
    name = new_name("team")
    set_provider(hosts.rig.db, **asdict(hosts.provider.settings))
    hosts.provider.set_account(name, {"email": f"{name}@example.org", "email_verified": True, "groups": [name]})
    environ = {key: value for key, value in clean_environment().items() if not key.startswith("XDG_")}
    environ["HOME"] = str(tmp_path)
    return SimpleNamespace(
        **vars(hosts), name=name, environ=environ, grant=grant(hosts.rig.db, name, "owner", group=name)
    )


def sign_in(site, **begin):
    """Each step reaches another host."""
    with site.first.client() as first, site.second.client() as second:
        begun = first.post("/auth/sign-in/begin", json=begin).json()
        returned = site.provider.authorize(begun["authorization_url"], site.name)
        body = {"flow": begun["flow"], "state": returned["state"], "code": returned["code"]}
        finished = second.post("/auth/sign-in/finish", json=body)
        assert finished.status_code == 200, finished.text
        assert finished.headers["Cache-Control"] == "no-store"
        assert first.post("/auth/sign-in/finish", json=body).status_code == 401
    return finished.json()


def person_at(site, host):
    client = host.client()
    return As.with_token(
        client, client.post("/auth/session/token", json={"secret": sign_in(site)["secret"]}).json()["token"]
    )


def fleet(site, *words, **environ):
    command = [command_path("fleet"), *words]
    done = subprocess.run(
        command, env=site.environ | environ, cwd=site.environ["HOME"], capture_output=True, text=True, check=False
    )
    return Ended(done.returncode, done.stdout, done.stderr)


def fleet_login(site, *words, answers=""):
    command = [command_path("fleet"), "login", *words]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, env=site.environ, text=True, **pipes) as process:
        link = next(line.strip() for line in process.stderr if "://" in line)
        challenge = re.fullmatch(rf"{site.first.url}/sign-in/#terminal=(\w+)", link)[1]
        code = sign_in(site, terminal_challenge=challenge)["terminal_code"]
        out, err = process.communicate(f"WRONG\n{code[:4]}-{code[4:].lower()}\n{answers}", SECONDS_MAX)
    return Ended(process.returncode, out, err)


def test_login_serves_later_commands_and_the_client_until_the_logout(site, tmp_path, new_name):
    other = grant(site.rig.db, new_name("a"), "viewer", email=f"{site.name}@example.org").namespace

    done = fleet_login(site, "--url", site.second.url, answers="2\n")

    assert done.out == f"Signed in to {site.second.url} as {site.name}@example.org, in {site.name} (owner).\n", done.err
    assert stat.S_IMODE((tmp_path / ".local/state/fleet/logins.json").stat().st_mode) == 0o600
    assert site.name in fleet(site, "namespace", "list").out
    with Client.from_env(environ=site.environ, namespace=other) as client:
        assert client.get("/auth/permissions")["role"] == "viewer"
    with_key = {"FLEET_URL": site.second.url, "FLEET_KEY": site.first.admin_key}
    with Client.from_env(environ=site.environ | with_key) as client:
        assert client.get("/auth/permissions")["admin"]
    for cached in (tmp_path / ".cache/fleet/tokens").iterdir():
        cached.write_text("expired")
    with Client.from_env(environ=site.environ, cache_token=True) as client:
        assert client.get("/auth/permissions")["namespace"] == site.name
        with site.rig.attach(
            client.token(), site.rig.guest(As.with_token(site.rig.admin.client, client.token()))
        ) as console:
            assert fleet(site, "logout").out.startswith(f"Signed {site.name}@example.org out")
            assert close_frame(console).code == 4002
        with pytest.raises(Unauthenticated, match=r"(?s)you have signed out.*fleet login"):
            client.get("/instances")
        logs = site.first.log.read_text() + site.second.log.read_text()
        assert [text for text in (client._token, *client._login.secret.split(".")) if text in logs] == []
    assert "fleet login" in fleet(site, "--as", site.name, "instance", "list").err
    assert "fleet login" in fleet(site, "instance", "list").err


def test_command_says_when_to_sign_in_again(site):
    assert fleet_login(site, "--url", site.first.url).code == 0

    site.rig.db.unit(lambda conn: grants.delete(conn, site.grant, by=BY))

    refused = fleet(site, "instance", "list")
    assert refused.code == 1
    assert "your grant was removed or changed; sign in again" in refused.err
    assert "run `fleet login`" in refused.err
    assert "the key" not in refused.err


def test_refusals_name_the_namespaces_in_which_the_login_works(site, new_name):
    shop = grant(site.rig.db, new_name("shop"), "viewer", group=site.name).namespace
    assert fleet_login(site, "--url", site.first.url, "--as", site.name).code == 0

    assert f"add --as {shop}" in fleet(site, "instance", "show", f"{shop}/web-1").err
    assert f"works in {shop}, {site.name}; choose with --as" in fleet(site, "--as", "system", "instance", "list").err
    with Client(site.first.url, key=site.first.admin_key) as admin:
        admin.grants.delete(site.grant.id)
    assert f"works in {shop}; choose with --as {shop}" in fleet(site, "instance", "list").err


def test_admin_signs_out_one_member_of_a_group(site):
    as_admin = {"FLEET_URL": site.second.url, "FLEET_KEY": site.first.admin_key}
    named = ("--email", f"{site.name}@Example.org")
    keys = f"/auth/namespaces/{site.name}/keys"
    colleague = SimpleNamespace(**vars(site) | {"name": f"bob-{site.name}"})
    site.provider.set_account(colleague.name, {"groups": [site.name]})
    with (
        person_at(colleague, site.first) as bob,
        person_at(site, site.first) as ann,
        site.rig.attach(ann.token, site.rig.guest(ann)) as console,
    ):
        assert ann.post(keys, {"name": "of-ann"}).is_success
        assert bob.post(keys, {"name": "of-bob"}).is_success
        refusal = fleet(site, "grant", "delete", site.name, *named, **as_admin).err
        assert re.search(rf"(?s)through .*group {site.name}.*fleet grant sign-out --email", refusal)

        done = fleet(site, "grant", "sign-out", *named, **as_admin)

        assert (ann.get("/instances").status_code, close_frame(console).code) == (401, 4002)
        assert re.search(r"(?s)of-ann, made by .* keeps working.*can sign in again", done.err)
        with Client(site.second.url, key=site.first.admin_key) as admin:
            admin.grants.sign_out(subject=site.name, with_descendants=True)
        assert [key["name"] for key in bob.get(keys).json()["items"]] == ["of-bob"]


def test_audit_of_sign_ins_has_a_refused_person(site):
    site.provider.set_account(site.name, {})
    with pytest.raises(AssertionError, match="no access to this cluster"):
        sign_in(site)

    listed = fleet(site, "audit", "--sign-ins", "--json", FLEET_URL=site.second.url, FLEET_KEY=site.first.admin_key)

    assert {"signed in", "sign-in refused"} <= {event["message"] for event in listed.json["items"]}


def test_real_provider_tells_a_wrong_client_secret_from_the_right_one(site):
    settings = site.provider.settings
    with Client(site.second.url, key=site.first.admin_key) as admin:
        with pytest.raises(InvalidRequest, match="invalid_client"):
            admin.identity_provider.set(client_secret="wrong")
        assert admin.identity_provider.set(client_secret=settings.client_secret).has_client_secret


def test_deleted_grant_ends_its_console_and_its_keys_on_the_other_host(site):
    as_admin = {"FLEET_URL": site.second.url, "FLEET_KEY": site.first.admin_key}
    with person_at(site, site.first) as person, site.rig.attach(person.token, site.rig.guest(person)) as console:
        key = person.post(f"/auth/namespaces/{site.name}/keys", {"name": "own"}).json()["key"]

        deleted = fleet(site, "grant", "delete", site.name, "--group", site.name, "--with-descendants", **as_admin)

        assert person.get("/instances").status_code == 401
        assert close_frame(console).code == 4002
        assert person.client.post("/auth", json={"namespace": site.name, "key": key}).status_code == 401
    assert f"the key {site.name}/own, made by {site.name}/person:{site.name}@example.org, ends too" in deleted.err


def test_logout_ends_the_token_of_a_key_and_its_console_on_the_other_host(site):
    key = site.rig.admin.post(f"/auth/namespaces/{site.name}/keys", {"name": "ci"}).json()["key"]
    access = {"FLEET_URL": site.second.url, "FLEET_NAMESPACE": site.name, "FLEET_KEY": key}
    with Client.from_env(environ=site.environ | access, cache_token=True) as client:
        caller = As.with_token(site.rig.admin.client, client.token())
        with site.rig.attach(caller.token, site.rig.guest(caller)) as console:
            assert "The key itself still works" in fleet(site, "logout", **access).out

            assert caller.get("/instances").status_code == 401
            assert close_frame(console).code == 4002
        assert client.get("/instances")["items"]


def test_session_outlasts_new_keys_of_the_provider_and_ends_with_its_console_when_the_person_is_disabled(site):
    with person_at(site, site.first) as person, site.rig.attach(person.token, site.rig.guest(person)) as console:
        site.provider.change_key()
        with person_at(site, site.second) as later:
            assert later.get("/instances").status_code == 200
        let_pass(site.rig.db, 50)
        wait_until(lambda: not site.rig.db.unit(unconfirmed), seconds=SECONDS_MAX, what="the checks")
        assert person.get("/instances").status_code == 200

        site.provider.disable(site.name)
        let_pass(site.rig.db, 11)

        assert close_frame(console).code == 4002
        wait_until(lambda: person.get("/instances").status_code == 401, seconds=5, what="the end of the cached check")


def unconfirmed(conn):
    query = "SELECT 1 FROM sessions WHERE check_at IS NOT NULL AND confirmed_at < (strftime('%s', 'now') - 600) * 1e6"
    return conn.exec_driver_sql(f"{query} AND expires_at > strftime('%s', 'now') * 1e6").first()


def test_hanging_provider_delays_no_key_and_one_address_is_throttled(site):
    with MockProvider() as mock, calling_from(site.first, somewhere()) as stranger, ThreadPoolExecutor(12) as pool:
        set_provider(site.rig.db, **asdict(mock.settings()))
        mock.answering.clear()
        waiting = [pool.submit(stranger.post, "/auth/sign-in/begin", json={}) for _ in range(12)]
        wait_until(lambda: len(mock.paths) >= PROVIDER_THREADS, seconds=SECONDS_MAX, what="the sign-ins")

        with site.first.admin() as admin:
            assert site.rig.guest(admin)
        assert not any(future.done() for future in waiting)

        mock.answering.set()
        body = {"flow": "", "state": "", "code": "x"}
        statuses = [stranger.post("/auth/sign-in/finish", json=body).status_code for _ in range(SIGN_IN_STEPS_MAX)]
        assert (statuses[0], statuses[-1]) == (401, 429)
        assert stranger.post("/auth", json={"namespace": "system", "key": site.first.admin_key}).status_code == 200
        assert stranger.post("/auth/sign-in/finish", content=os.urandom(20_000)).status_code == 413
