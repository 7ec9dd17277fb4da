"""The ledgers of `tests.ledger`, for the vectors that need one."""

from tests.support.databases.ledgers import (  # noqa: F401  # pytest finds fixtures by name
    db,
    db_url,
    maria,
    mariadb_ledger,
    mariadb_ledger_url,
    open_ledgers,
    sqlite_ledger,
    sqlite_ledger_url,
    sqlite_template,
)
