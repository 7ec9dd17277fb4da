"""sf-api with a certificate, and the command line with its CA."""

import os
import ssl
import subprocess
import time
from contextlib import closing

import httpx
import pytest
from cryptography.x509 import load_pem_x509_certificate
from prometheus_client.parser import text_string_to_metric_families

from daemons.api import DAEMON
from fleet.api.metrics import CERTIFICATE_EXPIRY
from fleet.cli.app import run
from fleet.cli.commands.config import settings_of
from fleet.cli.console.websocket import open_websocket
from fleet.cli.outcome import CliRefusal
from fleet.cli.printing.output import Output, OutputFormat
from fleet.cli.session import CliContext
from tests.servers import wait_until
from tests.support.api.certificates import certificate_until, write_pair
from tests.support.api.served import ANSWER_SECONDS_MAX, AS_SCRAPER
from tests.support.api.tls_api import ServedWithTls

pytestmark = pytest.mark.system

KEPT_OPEN = httpx.Limits(keepalive_expiry=None)


@pytest.fixture
def api(tmp_path):
    return ServedWithTls(tmp_path)


def test_client_needs_the_ca(api, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    command = ["node", "list", "--url", api.url, "--key-file", str(api.key_file)]
    with api:
        assert run([*command, "--ca-file", f"{tmp_path}/cert.pem"]) == 0
        assert run(command) == 3
        assert "FLEET_CA_FILE" in capsys.readouterr().err
        assert run([*command, "--ca-file", f"{tmp_path}/absent.pem"]) == 2
        cli = CliContext(
            Output(OutputFormat.HUMAN), api.url, "system", api.key_file, os.environ, f"{tmp_path}/cert.pem"
        )
        with closing(cli), pytest.raises(CliRefusal, match="no such instance"):
            open_websocket(cli, "/instances/web/console")
    subprocess.run(api.command("--once"), check=True, capture_output=True, timeout=120)


def reported_expiry(client, api):
    families = text_string_to_metric_families(client.get(f"{api.url}/metrics", headers=AS_SCRAPER).text)
    [expiry] = [family.samples[0].value for family in families if family.name == CERTIFICATE_EXPIRY]
    return expiry


def test_renewed_files_are_served_and_reported_once_they_fit(api):
    file = api.folder / "cert.pem"
    first = file.read_text()
    served_until = load_pem_x509_certificate(first.encode()).not_valid_after_utc.timestamp()
    address = ("127.0.0.1", httpx.URL(api.url).port)
    # It trusts only the first certificate, so its later requests show that the connection has stayed.
    tls = ssl.create_default_context(cafile=file)
    with httpx.Client(verify=tls, limits=KEPT_OPEN, timeout=ANSWER_SECONDS_MAX) as client, api:
        file.write_bytes(certificate_until(4_000_000_000))
        wait_until(lambda: "api.certificate_unusable" in api.log.read_text(), seconds=30, what="the API tries the file")
        assert ssl.get_server_certificate(address) == first
        assert reported_expiry(client, api) == served_until

        write_pair(api.folder, 0, 3_000_000_000)
        wait_until(lambda: ssl.get_server_certificate(address) == file.read_text(), seconds=30, what="it is served")
        assert api.answers()
        assert reported_expiry(client, api) == 3_000_000_000

        end = int(time.time()) + 700 * 86_400
        write_pair(api.folder, end - 730 * 86_400, end)
        (api.folder / "last.pem").write_bytes(certificate_until(4_000_000_000))
        wait_until(lambda: reported_expiry(client, api) == 4_000_000_000, seconds=30, what="the stock counts")


def test_idle_connection_does_not_delay_the_shutdown(api):
    """A node keeps such connections, and does not read them."""
    tls = ssl.create_default_context(cafile=api.folder / "cert.pem")
    with httpx.Client(verify=tls, timeout=ANSWER_SECONDS_MAX) as client, api:
        client.get(f"{api.url}/healthz").raise_for_status()

    assert "timeout graceful shutdown exceeded" not in api.log.read_text()


@pytest.mark.parametrize(("key", "message"), [("", "API_TLS_KEY_FILE: not set"), ("/dev/null", "cannot load")])
def test_check_names_an_unusable_key(api, capsys, key, message):
    assert DAEMON.main(["--config", str(api.config), "--check"], {"FLEET_API_TLS_KEY_FILE": key}) == 2
    assert message in capsys.readouterr().err


def test_ctl_reads_its_account_beside_the_configuration(tmp_path):
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets/ctl").write_text("FLEET_DATABASE_URL='sqlite:///ctl.db'\n")

    assert settings_of(tmp_path / "config").database_url == "sqlite:///ctl.db"
