"""sf-api: the HTTP API and its web page. Each of the `API_WORKERS` processes runs its own scheduler."""

# ruff: noqa: PLC0415  # serve() first prepares the environment, which prometheus_client and numpy read on import

import argparse
import functools
import gc
import http.client
import os
import ssl
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from socket import socket
from typing import TYPE_CHECKING

from daemons import end_imports, hidden
from fleet.api import open_files
from fleet.api.certificate import ServedCertificate
from fleet.api.prefork import WorkerPool
from fleet.config import ConfigError, ConfigProblem, Settings
from fleet.ledger.db.database import Database
from fleet.model.errors import DatabaseUnavailable
from fleet.queue.connection import connect
from fleet.services.base.daemon import BROKEN, DONE, Daemon, DaemonContext, schema_ready
from fleet.telemetry import get_logger

if TYPE_CHECKING:
    from fleet.services.access.failed_logins import FailedLogins

SELF_TEST_SECONDS = 10
FLUSH_SECONDS = 2.0

_log = get_logger(__name__)


def load_certificate(settings: Settings, _: argparse.Namespace) -> ServedCertificate | None:
    certificate = settings.api_tls_cert_file
    key = settings.api_tls_key_file
    if not (certificate or key):
        return None
    settings.require("API_TLS_CERT_FILE", "API_TLS_KEY_FILE")
    try:
        return ServedCertificate(Path(certificate), Path(key))
    except OSError as error:
        reason = f"cannot load {certificate} with the key {key}: {error.strerror}"
        raise ConfigError([ConfigProblem("API_TLS_CERT_FILE", reason, settings.origin("API_TLS_CERT_FILE"))]) from None


def serve(settings: Settings, daemon: DaemonContext) -> int:
    open_files.raise_limit()
    with ExitStack() as stack:
        if settings.api_workers > 1:
            folder = tempfile.TemporaryDirectory(prefix="fleet-api-", ignore_cleanup_errors=True)
            os.environ["PROMETHEUS_MULTIPROC_DIR"] = stack.enter_context(folder)
        gc.disable()  # imports leave little garbage; _serve_workers turns collection on again
        from fleet.services.access.authentication import token_secret

        with closing(Database(settings.database_url)) as database:  # no connection may cross the fork
            if not _wait_for_database(settings, daemon, database):
                return DONE
            with ThreadPoolExecutor(1) as pool:  # hashing the key frees the interpreter for the imports
                admin_key = pool.submit(_prepare_keys, settings, database)
                _import_application()
                admin_key.result()
            secret = token_secret(database, settings.auth_secret)
        return _serve_workers(settings, daemon, secret)


def _prepare_keys(settings: Settings, database: Database) -> None:
    from fleet.services.access.admin_key import ensure_admin_key
    from fleet.services.access.revocation_keeper import RevocationKeeper

    key_file = Path(settings.admin_key_file)
    keeper = RevocationKeeper(database, key_file, settings.node_name)
    keeper.merge()  # a restored ledger may have forgotten that this host's key was deleted
    ensure_admin_key(database, key_file, settings.node_name)
    keeper.merge()  # a new ledger gets its id with that key


def _wait_for_database(settings: Settings, daemon: DaemonContext, database: Database) -> bool:
    """Return False if the daemon is stopped meanwhile."""
    try:
        schema_ready(database)
    except DatabaseUnavailable:
        if daemon.once:
            raise
    else:
        return True
    from fleet.api.server import startup_responder

    gc.enable()
    with startup_responder(settings.api_host, settings.api_port, daemon.prepared):
        return daemon.wait_for_database(database)


def _import_application() -> None:
    """Import these before the fork, not in each worker."""
    from pydantic import BaseModel

    BaseModel.model_config["defer_build"] = True  # for FastAPI's many models of an OpenAPI document
    import fastapi  # noqa: F401

    del BaseModel.model_config["defer_build"]
    with hidden("pydantic.v1"):  # FastAPI loads it only to refuse its models
        import fleet.api.app  # noqa: F401
    from fleet.placement.stage import all_stages, own_strategies

    all_stages()
    own_strategies()


def _serve_workers(settings: Settings, daemon: DaemonContext, secret: str) -> int:
    from fleet import bootstrap
    from fleet.api.app import create_app
    from fleet.api.lane_threads import THREADS
    from fleet.api.server import ApiServer, listen
    from fleet.services.access.authentication import Authenticator, DatabaseClock
    from fleet.services.access.revocation_keeper import RevocationKeeper
    from fleet.services.access.session_checker import SessionChecker

    gc.freeze()  # full collections need not scan the modules and routes again
    gc.enable()
    sockets = listen(settings.api_host, settings.api_port, 1 if daemon.once else settings.api_workers)
    exit_code = DONE

    @functools.cache
    def announce_once() -> None:
        nonlocal exit_code
        daemon.notifier.ready()
        _log.info(
            "api.ready",
            host=settings.api_host,
            port=settings.api_port,
            workers=len(sockets),
            open_files_max=open_files.current_limit(),
        )
        if daemon.once:
            exit_code = _self_test(settings)
            daemon.stop.set()

    def feed_watchdog() -> bool:
        announce_once()
        daemon.notifier.alive()
        return True

    def work(listener: socket, heartbeat: Callable[[], bool]) -> None:
        context = bootstrap.build(settings, daemon.environ)
        db = context.database
        failures = _failed_logins(settings.redis_url, db)
        node_db = Database(settings.database_url, pool_size=sum(THREADS.values()))
        node_db.fault = db.fault
        db.pin_format()
        node_db.pin_format()
        keeper = RevocationKeeper(db, Path(settings.admin_key_file), settings.node_name)
        authenticator = Authenticator(
            db, secret=secret, clock=DatabaseClock(db), failures=failures, after_revocation=keeper.after_revocation
        )
        app = create_app(context, authenticator, node_db, daemon.prepared)
        context.views.start()
        threading.Thread(target=keeper.run, name="revocation-keeper", daemon=True).start()
        checker = SessionChecker(db, secret)
        threading.Thread(target=checker.run, name="session-checker", daemon=True).start()
        try:
            # `stop` holds a SIGTERM that arrived before uvicorn installed its handlers.
            ApiServer(app, lambda: heartbeat() and not daemon.stop.is_set(), daemon.prepared).run([listener])
        finally:
            checker.stop.set()
            keeper.stop.set()
            context.views.stop()
            context.flush_wake_ups(FLUSH_SECONDS)
            db.close()
            node_db.close()

    if len(sockets) == 1 and not daemon.once:
        work(sockets[0], feed_watchdog)
    else:
        WorkerPool(sockets, work).run(daemon.stop, ready=announce_once, alive=daemon.notifier.alive)
    return exit_code


def _failed_logins(redis_url: str, database: Database) -> "FailedLogins":
    from fleet.services.access.failed_logins import REDIS_SECONDS, FailedLogins, record_limit

    redis = connect(redis_url, hasty_seconds=REDIS_SECONDS)
    with hidden("valkey"):  # `limits` would load this second client too, in each worker
        return FailedLogins(redis, functools.partial(record_limit, database), time.time)


def _self_test(settings: Settings) -> int:
    host = settings.api_host
    port = settings.api_port
    connection = http.client.HTTPConnection(host, port, SELF_TEST_SECONDS)
    if settings.api_tls_cert_file:
        tls = ssl.create_default_context(cafile=settings.api_tls_cert_file)
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        tls.check_hostname = False  # API_HOST may be 0.0.0.0
        connection = http.client.HTTPSConnection(host, port, timeout=SELF_TEST_SECONDS, context=tls)
    with closing(connection):
        try:
            connection.request("GET", "/healthz")
            response = connection.getresponse()
            print(response.read().decode())
        except OSError as error:
            print(f"sf-api: GET /healthz failed: {error}", file=sys.stderr)
            return BROKEN
    return DONE if response.status == http.client.OK else BROKEN


end_imports()
DAEMON = Daemon(
    name="sf-api",
    summary="Serves the HTTP API and the web page.",
    needs=("DATABASE_URL", "REDIS_URL", "ADMIN_KEY_FILE"),
    serve=serve,
    prepare=load_certificate,
)


def main(arguments: Sequence[str] | None = None) -> int:
    return DAEMON.main(arguments, os.environ)


if __name__ == "__main__":
    raise SystemExit(main())
