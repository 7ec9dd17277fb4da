"""One release, set up as in production: TLS, node tokens, a Redis account for each node, the default log level.

A site has its own MariaDB and Redis, so their processor time is its own. MariaDB flushes every commit, and has no TLS.
"""

import http.client
import os
import secrets
import ssl
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

import psutil
from prometheus_client.multiprocess import MultiProcessCollector

from fleet.client import Client
from fleet.config.shell_file import write_shell_file
from fleet.ledger.db.database import Database
from fleet.trial.processes import Processes
from tests.servers import HOST, MariaDBServer, RedisServer, free_port
from tests.support.api.served import AS_SCRAPER, METRICS_TOKEN
from tests.support.programs.releases import TODAY, Release

# A buffer pool that holds everything, as a production server has; the rest is the tests' server.
MARIADB_OPTIONS = ("--innodb-buffer-pool-size=512M", "--innodb-log-file-size=128M")
CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=site "
    f"-addext subjectAltName=IP:{HOST} -keyout key.pem -out cert.pem"
)
API = "sf-api"
START_SECONDS_MAX = 120
NODES_PER_PROCESS = 125
NODE_RULES = (
    "import sys; from fleet.queue.acl import node_rules; print(*map(node_rules, map(int, sys.argv[1:])), sep='\\n')"
)


class AnyReleaseClient(Client):
    """It also logs in at the API of the previous release, so that a benchmark measures both with one client."""

    def _log_in(self) -> str:
        token, _release = self._ask_for_token()
        return token


@dataclass(frozen=True)
class Node:
    id: int
    name: str
    token: str
    backend: str


@dataclass(frozen=True, kw_only=True)
class ProductionSite:
    release: Release
    folder: Path
    mariadb: MariaDBServer
    redis: RedisServer
    redis_tls_port: int
    database_url: str
    database: Database
    ports: Sequence[int]  # one for each API host
    processes: Processes  # their logs are in `folder`/log

    @property
    def certificate(self) -> Path:
        return self.folder / "cert.pem"

    @property
    def urls(self) -> list[str]:
        return [f"https://{HOST}:{port}" for port in self.ports]

    def domains_file(self, node: str) -> Path:
        return self.folder / "instances" / "simulated-domains" / f"{node}.json"

    def client(self, host: int = 0) -> Client:
        """Return a new client of the admin."""
        key = (self.folder / "admin.key").read_text().strip()
        return AnyReleaseClient(self.urls[host], key=key, ca_file=self.certificate)

    def tenant_client(self, namespace: str) -> Client:
        """Give an existing namespace a key, and return its client. Call it once for each namespace."""
        with self.client() as admin:
            key = admin.keys.create(namespace, "bench").key
        return AnyReleaseClient(self.urls[0], namespace, key, self.certificate)

    def ctl(self, *words: str) -> None:
        command = ["env", f"FLEET_CONFIG={self.folder / 'config'}", *self.release.cli("ctl", *words)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_SECONDS_MAX, check=False)
        assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]

    def start_api(self, host: int = 0, command: Sequence[str] = ()) -> str:
        """Start an API host with two workers, and return its name in `processes`. `command` replaces `sf-api`."""
        name = f"{API}-{host}" if host else API
        program = command or self.release.daemon("api")
        port = f"FLEET_API_PORT={self.ports[host]}"
        self.processes.start(name, ["env", port, *program, "--config", str(self.folder / "config")])
        self.processes.wait_until(f"{name} is ready", lambda: self._is_ready(host), START_SECONDS_MAX)
        return name

    def start_reconciler(self) -> None:
        command = [*self.release.daemon("reconciler"), "--config", str(self.folder / "config")]
        self.processes.start("sf-reconciler", command)

    def configure_nodes(self, nodes: Sequence[Node], more: Mapping[str, str] | None = None) -> None:
        """Give each node its configuration, its token file and its Redis account. `more` overrides settings."""
        ids = [str(node.id) for node in nodes]
        rules = subprocess.check_output(self.release.python("-c", NODE_RULES, *ids), text=True, timeout=60)
        password = secrets.token_hex(16)
        with closing(self.redis.connect()) as client:
            for node, own_rules in zip(nodes, rules.splitlines(), strict=True):
                client.execute_command("ACL SETUSER", node.name, "reset", "on", f">{password}", *own_rules.split())
        for node in nodes:
            token_file = self.node_config(node).with_suffix(".token")
            token_file.touch(0o600)
            token_file.write_text(node.token)
            settings = {
                "NODE_NAME": node.name,
                "NODE_BACKEND": node.backend,
                "NODE_TOKEN_FILE": str(token_file),
                "API_URL": ",".join(self.urls),
                "API_CA_FILE": str(self.certificate),
                "REDIS_URL": f"rediss://{node.name}:{password}@{HOST}:{self.redis_tls_port}/0",
                "LIBVIRT_URI": node.name,  # tells the stand-in for libvirt whose domains to read
                "INSTANCES_PATH": str(self.folder / "instances"),
                "BLOBS_PATH": str(self.folder / "blobs"),
                **(more or {}),
            }
            write_shell_file(self.node_config(node), settings)

    def node_config(self, node: Node) -> Path:
        return self.folder / "nodes" / f"{node.name}.config"

    def start_worker(self, node: Node, *options: str) -> None:
        """Start a configured simulated node's `sf-worker` as a process of its own."""
        command = [*self.release.daemon("worker"), "--config", str(self.node_config(node)), *options]
        self.processes.start(f"sf-worker-{node.name}", command)

    def imitate(
        self,
        nodes: Sequence[Node],
        daemons: Sequence[str] = ("worker", "resources"),
        ramp_seconds: float = 0,
        module: str = "tests.support.scale.imitated_nodes",
    ) -> None:
        """Run the daemons of configured nodes as threads of a few processes. They start evenly over `ramp_seconds`."""
        for first in range(0, len(nodes), NODES_PER_PROCESS):
            part = nodes[first : first + NODES_PER_PROCESS]
            arguments = [",".join(daemons), str(ramp_seconds), *map(self.node_config, part)]
            self.processes.start(f"imitated-{part[0].name}", self.release.python("-m", module, *arguments))

    def await_workers(self, count: int) -> None:
        """Wait until that many workers listen for questions, which is the last step of their start."""
        with closing(self.redis.connect()) as client:
            self.processes.wait_until(
                f"{count} workers have started",
                lambda: client.info("stats")["pubsub_channels"] >= count,
                START_SECONDS_MAX,
            )

    def servers(self) -> dict[str, list[psutil.Process]]:
        """The processes of the running API hosts, of the database and of Redis."""
        hosts = [psutil.Process(child.pid) for name, child in self.processes.children.items() if name.startswith(API)]
        return {
            "API": [process for host in hosts for process in (host, *host.children(recursive=True))],
            "database": [psutil.Process(self.mariadb.pid)],
            "Redis": [psutil.Process(self.redis.pid)],
        }

    def requests(self) -> Counter[str]:
        """Return the requests that the API hosts have answered, with keys such as `POST /instances 201`.

        It reads the files behind `/metrics`, because a scrape would be work for the API.
        """
        files = [str(file) for file in self.folder.glob("tmp/fleet-api-*/histogram_*.db")]
        return Counter(
            {
                "{method} {path} {status}".format_map(sample.labels): int(sample.value)
                for metric in MultiProcessCollector.merge(files)
                for sample in metric.samples
                if sample.name == "fleet_http_request_seconds_count"
            }
        )

    def get(self, path: str, host: int = 0) -> int:
        """Read a page on a new connection, as a probe or Prometheus does. Return the status."""
        tls = ssl.create_default_context(cafile=self.certificate)
        with closing(http.client.HTTPSConnection(HOST, self.ports[host], timeout=60, context=tls)) as connection:
            connection.request("GET", path, headers=AS_SCRAPER)
            response = connection.getresponse()
            response.read()
            return response.status

    def _is_ready(self, host: int) -> bool:
        with suppress(OSError, http.client.HTTPException):
            return self.get("/readyz", host) == HTTPStatus.OK
        return False


@contextmanager
def production_site(
    release: Release = TODAY,
    *,
    api_hosts: int = 1,
    settings: Mapping[str, str] | None = None,
    mariadb_options: Sequence[str] = MARIADB_OPTIONS,
) -> Iterator[ProductionSite]:
    """Yield a site with the release's own empty schema and no daemon. `settings` extend the control hosts' file."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fleet-site-")))
        for name in ("blobs", "instances", "nodes", "snapshots", "tmp"):
            (folder / name).mkdir()
        subprocess.run(CERTIFICATE.split(), cwd=folder, check=True, capture_output=True)
        certificate = str(folder / "cert.pem")
        key = str(folder / "key.pem")
        tls_port = free_port()
        tls = ("--tls-port", str(tls_port), "--tls-cert-file", certificate, "--tls-key-file", key)
        redis = stack.enter_context(RedisServer(options=(*tls, "--tls-auth-clients", "no")))
        mariadb = stack.enter_context(MariaDBServer(options=mariadb_options))
        database_url = mariadb.url(mariadb.create_database())
        config = {
            "DATABASE_URL": database_url,
            "REDIS_URL": f"rediss://{HOST}:{tls_port}/0",
            "AUTH_SECRET": secrets.token_urlsafe(48),
            "METRICS_TOKEN": METRICS_TOKEN,
            "ADMIN_KEY_FILE": str(folder / "admin.key"),
            "API_TLS_CERT_FILE": certificate,
            "API_TLS_KEY_FILE": key,
            "BLOBS_PATH": str(folder / "blobs"),
            "SNAPSHOTS_PATH": str(folder / "snapshots"),
            **(settings or {}),
        }
        write_shell_file(folder / "config", config)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("FLEET_")}
        # redis-py loads all of the system's certificates for each connection, which a thousand nodes cannot afford.
        environment |= {"SSL_CERT_FILE": certificate, "TMPDIR": str(folder / "tmp")}
        site = ProductionSite(
            release=release,
            folder=folder,
            mariadb=mariadb,
            redis=redis,
            redis_tls_port=tls_port,
            database_url=database_url,
            database=stack.enter_context(closing(Database(database_url))),
            ports=[free_port() for _ in range(api_hosts)],
            processes=Processes(folder, environment),
        )
        stack.callback(site.processes.stop)
        site.ctl("migrate-db")
        site.ctl("set-config", "RAM_OVERCOMMIT_RATIO", "3.0")  # the same room in each release
        yield site
