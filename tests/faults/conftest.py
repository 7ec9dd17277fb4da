"""Fixtures for every test of this layer: a fleet of processes, its APIs, and a ledger on MariaDB without them."""

from tests.support.databases.error_injection import injector  # noqa: F401  # pytest finds fixtures by name
from tests.support.databases.ledgers import maria, mariadb_ledger, mariadb_ledger_url  # noqa: F401  # as above
from tests.support.rigs.fixtures import reset_ledger_url, rig, start_api  # noqa: F401  # as above
