"""A server that has not switched to its next certificate is announced, although its host runs no node."""

import time
from contextlib import closing
from dataclasses import replace

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.records.access import expiries
from fleet.ledger.records.access.expiries import Issued
from fleet.ledger.records.control_plane import leases
from fleet.services.monitoring import expiring, server_certificates
from tests.servers import HOST, MariaDBServer, RedisServer, free_port
from tests.support.api.certificates import certificate_until, write_pair
from tests.support.services import placement_setup

pytestmark = pytest.mark.system

DAY = 86_400


def write_with(folder, days_left):
    end = int(time.time()) + days_left * DAY
    write_pair(folder, end - 730 * DAY, end)
    return end


def announced(db, lease, **settings):
    ctx = placement_setup.context(db)
    server_certificates.store(replace(ctx, settings=replace(ctx.settings, **settings)), lease)
    return {expiry.host: expiry.expires_at_us // 10**6 for expiry in expiring.read(db).items}


@pytest.mark.parametrize(("setting", "scheme"), [("redis_url", "rediss"), ("api_url", "https")])
def test_warning_lasts_until_the_server_shows_a_successor(db, lease, tmp_path, setting, scheme):
    port = free_port()
    files = {"tls-cert-file": tmp_path / "cert.pem", "tls-key-file": tmp_path / "key.pem"}
    options = ["--tls-port", str(port), "--tls-auth-clients", "no"]
    for name, file in files.items():
        options += [f"--{name}", str(file)]
    settings = {"redis_url": f"unix://{tmp_path}/no-redis", setting: f"{scheme}://{HOST}:{port}"}
    expiries.record(db, {HOST: Issued(4_000_000_000, None)})
    end = write_with(tmp_path, days_left=29)

    with RedisServer(options=options) as server:
        assert announced(db, lease, **settings) == {HOST: end}
        write_with(tmp_path, days_left=31)
        assert announced(db, lease, **settings) == {HOST: end}
        server.stop()
        assert announced(db, lease, **settings) == {HOST: end}
        server.start()
        assert announced(db, lease, **settings) == {}


def test_whole_chain_of_an_api_counts(db, lease, tmp_path):
    """Redis stands in for the API: only the handshake matters."""
    port = free_port()
    write_with(tmp_path, days_left=300)
    issuer_end = int(time.time()) + 20 * DAY
    with (tmp_path / "cert.pem").open("ab") as chain:
        chain.write(certificate_until(issuer_end))
    options = ["--tls-port", str(port), "--tls-auth-clients", "no"]
    options += ["--tls-cert-file", str(tmp_path / "cert.pem"), "--tls-key-file", str(tmp_path / "key.pem")]

    with RedisServer(options=options):
        found = announced(db, lease, redis_url=f"unix://{tmp_path}/no-redis", api_url=f"https://{HOST}:{port}")

    assert found == {HOST: issuer_end}


def test_database_server_is_asked_too():
    server = MariaDBServer(options=["--ssl-cert=../cert.pem", "--ssl-key=../key.pem"])
    end = write_with(server.folder, days_left=29)
    with server:
        server.create_database("fleet")
        with closing(Database(f"{server.url('fleet')}?ssl_ca={server.folder}/cert.pem")) as db:
            migrate(db)
            lease = leases.acquire(db, "reconciler", "test", 600)

            assert announced(db, lease, redis_url=f"unix://{server.folder}/no-redis") == {HOST: end}
