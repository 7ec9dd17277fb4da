"""Steps on container hosts that have the role sf_mariadb with Galera, and no daemons of fleet."""

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from tests.deploy.site import wait_until

SERVERS = Path(__file__).with_name("replicated_servers.yml")
CLIENT = """
import json, sys
from fleet.ledger.db.database import Database
from fleet.ledger.db.migrate import migrate
from fleet.ledger.records.access import namespaces
database = json.loads(sys.argv[1])["database"]
"""
# Prints how the port ends a handshake. With TLS 1.2, a refusal of the client's certificate is part of it.
HANDSHAKE = """
import select, socket, ssl, sys
address, port, folder = sys.argv[1:]
context = ssl.create_default_context(cafile="/etc/mysql/galera/ca.pem")
context.maximum_version = ssl.TLSVersion.TLSv1_2
if folder.startswith("/"):
    context.load_cert_chain(f"{folder}/cert.pem", f"{folder}/key.pem")
with socket.create_connection((address, port), 20) as connection:
    try:
        if folder == "plain":
            connection.sendall(b"no TLS here\\n")
            # Galera greets a peer at once. It leaves a refused connection open, or sends a TLS alert.
            readable, _, _ = select.select([connection], [], [], 3)
            print("accepted" if readable and connection.recv(1) not in (b"", b"\\x15") else "refused")
        else:
            context.wrap_socket(connection, server_hostname=address)
            print("accepted")
    except ssl.SSLCertVerificationError:
        raise
    except (ssl.SSLError, ConnectionError):
        print("refused")
"""
# Every hypervisor has a certificate like that in /etc/sf/tls.
ANSWERS = {"plain": "refused", "anonymous": "refused", "/etc/sf/tls": "refused", "/etc/mysql/galera": "accepted"}


def play(site, *arguments, playbook=SERVERS, **values):
    """Return the number of changes."""
    run = site.play(playbook, "-e", json.dumps(values), *arguments)
    assert run.returncode == 0, run.output[-5000:]
    assert not re.search("[0-9a-f]{64}", run.output), "the output shows a password"
    return sum(map(int, re.findall(r"changed=(\d+)", run.output)))


def recover(site, lost, *, confirmed=True, **values):
    play(site, playbook="recover-galera.yml", sf_galera_lost=lost, sf_galera_confirmed=confirmed, **values)


def use_hosts(site, *names):
    hosts = {name: {"ansible_host": site.hosts[name].address} for name in names}
    if "c3" in hosts:
        hosts["c3"]["ansible_host"] = "c3"  # a member can also have a name as its address
    (site.inventory / "hosts.yml").write_text(yaml.safe_dump({"mariadb": {"hosts": hosts}}))


def client(site, code):
    urls = (site.inventory / "secrets/urls.json").read_text().replace("/etc/sf/tls", f"{site.inventory}/secrets")
    site.run(sys.executable, "-c", CLIENT + code, urls)


def sql(host, statement):
    return host.run("mariadb -BN fleet", stdin=f"SET wsrep_sync_wait = 1; {statement}")


def write(host):
    """Add a row, and return all rows."""
    return sql(host, "INSERT INTO notes VALUES (UUID()); SELECT * FROM notes")


def on_all(hosts, script):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda host: host.run(script), hosts))


def wait_for_cluster(hosts, rows=None):
    on_all(hosts, f"/usr/local/sbin/sf-galera wait 240 {len(hosts)}")
    if rows is not None:
        assert [sql(host, "SELECT * FROM notes") for host in hosts] == [rows] * len(hosts)


def log_of_this_start(host):
    return host.run(f"journalctl -o cat _SYSTEMD_INVOCATION_ID={host.unit('mariadb', 'InvocationID')}")


def assert_waiting(hosts):
    """The members have met, and have not formed a cluster."""
    met = re.compile(rf"New COMPONENT: primary = \w+, .* memb_num = {len(hosts)}")
    wait_until(lambda: all(met.search(log_of_this_start(host)) for host in hosts), "the members meet", 120)
    with pytest.raises(AssertionError, match="is not Synced"):
        hosts[0].run("/usr/local/sbin/sf-galera wait 5")
    assert not any("primary = yes" in log_of_this_start(host) for host in hosts)
