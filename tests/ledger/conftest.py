"""Fixtures for the ledger tests: databases, error injection and log capture."""

from tests.support.databases.error_injection import injector  # noqa: F401  # pytest finds fixtures by name
from tests.support.databases.ledgers import (  # noqa: F401  # as above
    db,
    db_url,
    lease,
    maria,
    mariadb_ledger,
    mariadb_ledger_url,
    open_ledgers,
    sqlite_ledger,
    sqlite_ledger_url,
    sqlite_template,
)
from tests.support.services.captured_log import log  # noqa: F401  # as above
