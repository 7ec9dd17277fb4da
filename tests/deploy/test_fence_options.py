"""The options of the fence file, as the installed fence agents read them. The device is a TLS server on loopback."""

import json
import re
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from fleet.model.config.config_value import ConfigError
from fleet.model.fencing.fence_devices import parse_devices
from fleet.model.fencing.fencing import Power
from fleet.services.fencing.fence_agent import AgentFailed, read_power
from tests.provision import FENCE_AGENTS, required
from tests.servers import HOST
from tests.support.api.tls_api import CERTIFICATE

pytestmark = pytest.mark.system

# fence_redfish uses the library requests, and fence_vmware_rest uses libcurl.
AGENTS = {"fence_redfish": {"systems_uri": "/system"}, "fence_vmware_rest": {"plug": "vm"}}
ANSWERS = {
    "/system": {"PowerState": "On"},
    "/rest/com/vmware/cis/session": {"value": "session"},
    "/rest/vcenter/vm": {"value": [{"vm": "1", "power_state": "POWERED_ON"}]},
}


class Device(BaseHTTPRequestHandler):
    def do_GET(self):
        body = json.dumps(ANSWERS[self.path.partition("?")[0]]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_DELETE = do_GET  # noqa: N815  # the names that http.server looks for


@pytest.fixture
def port(tmp_path, monkeypatch):
    """Of a device with the self-signed certificate `cert.pem`."""
    monkeypatch.setenv("no_proxy", HOST)
    subprocess.run(CERTIFICATE.split(), cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert.pem", tmp_path / "key.pem")
    with HTTPServer((HOST, 0), Device) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port
        server.shutdown()


def device_of(agent, options):
    program = required(FENCE_AGENTS).path.with_name(agent)
    return parse_devices({"nodes": {"n1": {"agent": str(program), "options": options}}}, "")["n1"]


def power(agent, port, *, ssl_insecure):
    login = {"ip": HOST, "ipport": port, "username": "fleet", "password": "s3cret", "ssl": True}
    return read_power(device_of(agent, login | AGENTS[agent] | {"ssl_insecure": ssl_insecure}), lambda: None)


@pytest.mark.parametrize(
    ("agent", "hint"),
    [("fence_redfish", "does not trust the device's certificate"), ("fence_vmware_rest", "could not connect")],
)
def test_unknown_certificate_is_accepted_only_on_request(agent, hint, port):
    assert power(agent, port, ssl_insecure=True) is Power.ON

    with pytest.raises(AgentFailed, match=hint):
        power(agent, port, ssl_insecure=False)


def test_trusted_certificate_is_accepted(port, tmp_path, monkeypatch):
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "cert.pem"))

    assert power("fence_redfish", port, ssl_insecure=False) is Power.ON


def test_no_flag_of_an_installed_agent_is_sent_when_it_is_off():
    folder = required(FENCE_AGENTS).path.parent
    sources = [*folder.glob("fence_*"), folder.parent / "share/fence/fencing.py"]
    declaration = re.compile(r"""["']getopt["']\s*:\s*["']\w?["'],\s*["']longopt["']\s*:\s*["']([\w.-]+)""")
    flags = {flag for source in sources for flag in declaration.findall(source.read_text(errors="replace"))}
    assert {"ssl-insecure", "insecure"} < flags

    def is_sent(flag):
        try:
            return bool(device_of("fence_redfish", {flag: "no"}).options)
        except ConfigError:  # fleet refuses the option
            return False

    assert set(filter(is_sent, flags)) == {"lanplus"}
