"""What each server of `DATABASE_URL` says about its replication. The query needs no privilege."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from sqlalchemy import URL, NullPool, create_engine
from sqlalchemy.exc import DBAPIError

from fleet.ledger.db.database_servers import WRITABLE, address_of, driver_options

TIMEOUT_SECONDS: Final = 1  # a scrape has 10 s, of which a hanging primary takes most
_TIMEOUTS: Final = dict.fromkeys(("connect_timeout", "read_timeout", "write_timeout"), TIMEOUT_SECONDS)
_STATUS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_master_status', 'Slaves_running', 'Slave_running')"
)


@dataclass(frozen=True, slots=True)
class Primary:
    waits_for_replica: bool


@dataclass(frozen=True, slots=True)
class Replica:
    """Any server that is read-only."""

    applies: bool
    receives_and_applies: bool


def read(urls: Sequence[URL]) -> dict[str, Primary | Replica | None]:
    """Ask all servers at once, and return their states by address. None: it did not answer."""
    with ThreadPoolExecutor(len(urls), thread_name_prefix="replication") as threads:
        return dict(zip(map(address_of, urls), threads.map(_state, urls), strict=True))


def _state(url: URL) -> Primary | Replica | None:
    engine = create_engine(url, poolclass=NullPool, connect_args=driver_options(url) | _TIMEOUTS)
    try:
        with engine.connect() as conn:
            is_writable = conn.exec_driver_sql("SELECT @@global.read_only").scalar() in WRITABLE
            status = {row.Variable_name: row.Value for row in conn.exec_driver_sql(_STATUS)}
    except DBAPIError:
        return None
    if is_writable:
        return Primary(waits_for_replica=status["Rpl_semi_sync_master_status"] == "ON")
    # Slaves_running counts the appliers. Slave_running also needs a connection to the primary.
    return Replica(applies=status["Slaves_running"] != "0", receives_and_applies=status["Slave_running"] == "ON")
