"""Dumps and loads the database with MariaDB's own programs, on the server of `DATABASE_URL` that accepts writes."""

import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Final

from sqlalchemy import URL, inspect

from fleet.ledger.db.database import Database
from fleet.ledger.db.database_servers import PORT, WRITABLE, address_of, driver_options
from fleet.ledger.db.statements import Sql
from fleet.model.errors import FleetError

READ_ONLY = Sql("SELECT @@global.read_only")
# The account of `fleet ctl` may neither lock tables nor read triggers and tablespaces.
DUMP_OPTIONS: Final = ("--single-transaction", "--hex-blob", "--skip-add-locks", "--skip-triggers", "--no-tablespaces")
# Newer programs would load each table in one transaction, and Galera refuses one of more than 2 GiB.
SMALL_TRANSACTIONS: Final = "--no-autocommit=0"
# A dump's first line since MariaDB 10.11.8. Some clients reject it, and binary mode forbids more than it does.
SANDBOX_COMMAND: Final = re.compile(rb"/\*M?!999999\\- enable the sandbox mode \*/")


def write(db: Database, target: IO[bytes], *, omitted_table: str | None = None) -> None:
    url = _primary(db)
    omissions = [f"--ignore-table={url.database}.{omitted_table}"] if omitted_table else []
    with _running(url, "mariadb-dump", *DUMP_OPTIONS, SMALL_TRANSACTIONS, *omissions) as process:
        assert process.stdout is not None
        shutil.copyfileobj(process.stdout, target)


def load(db: Database, source: IO[bytes], *, kept_table: str | None = None) -> None:
    """Replace all tables. One that the dump lacks must go too: it belongs to a later format."""
    url = _primary(db)
    with db.read() as conn:
        names = [name for name in inspect(conn).get_table_names() if name != kept_table]
        names.sort(key=lambda name: name != "alembic_version")  # without it, no daemon starts on the rest
        tables = [conn.dialect.identifier_preparer.quote(name) for name in names]
    # If the client ends early, its own message says why. Binary mode turns off its commands, such as `system`.
    with _running(url, "mariadb", "--binary-mode") as process, suppress(BrokenPipeError):
        assert process.stdin is not None
        with process.stdin as statements:
            for table in tables:
                statements.write(f"DROP TABLE {table};\n".encode())
            statements.write(SANDBOX_COMMAND.sub(b"", source.readline()))
            shutil.copyfileobj(source, statements)


def _primary(db: Database) -> URL:
    if db.is_sqlite:
        raise FleetError(f"backups need MariaDB; stop the daemons and copy {db.url.database} instead")
    with db.read() as conn:
        url: URL = db.urls[conn.info.get("server", 0)]
        if READ_ONLY.scalar(conn) not in WRITABLE:
            raise FleetError(f"{address_of(url)} is read-only and may have old data; name the primary in DATABASE_URL")
    return url


@contextmanager
def _running(url: URL, program: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    if shutil.which(program) is None:
        raise FleetError(f"{program} is missing; install the package mariadb-client")
    # In a file, because every user can read a command line.
    with tempfile.NamedTemporaryFile("w", encoding="utf-8") as login, tempfile.TemporaryFile() as errors:
        login.write(_option_file(url))
        login.flush()
        command = [program, f"--defaults-file={login.name}", *options, str(url.database)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors) as process:
            yield process
        if process.returncode != 0:
            errors.seek(0)
            # Earlier lines can repeat a statement, with users' data.
            last_line = errors.read().decode(errors="replace").strip().rpartition("\n")[2]
            raise FleetError(f"{program} failed on {address_of(url)} with status {process.returncode}: {last_line}")


def _option_file(url: URL) -> str:
    options: dict[str, object] = {
        "user": url.username,
        "password": url.password,
        "default-character-set": "utf8mb4",
        "max-allowed-packet": "1G",
    }
    if "unix_socket" in url.query:
        options["socket"] = url.query["unix_socket"]
    else:
        options.update(protocol="tcp", host=url.host, port=url.port or PORT)
    for name in ("ca", "capath", "cert", "key"):
        options[f"ssl-{name}"] = url.query.get(f"ssl_{name}")
    has_authority = "ssl_ca" in url.query or "ssl_capath" in url.query
    checks_name = str(url.query.get("ssl_check_hostname")).lower() not in {"false", "no", "off", "0"}
    options["ssl-verify-server-cert"] = int(has_authority and checks_name)
    if driver_options(url)["ssl_disabled"]:
        options["ssl"] = 0
    lines = ["[client]"]
    for name, value in options.items():
        if value is not None:
            escaped = str(value).replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
            lines.append(f'{name}="{escaped}"')
    return "\n".join(lines) + "\n"
