"""For the commands that use `DATABASE_URL` instead of the API."""

import os
import platform
import pwd
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from fleet.cli.commands.config import settings_of
from fleet.model.access.actor import Actor

if TYPE_CHECKING:
    from fleet.ledger.db.database import Database


@contextmanager
def open_database(config: Path | None, *, any_format: bool = False) -> Iterator["Database"]:
    """Open the database. Inside the block, log events go to the system log instead of the terminal.

    Without `any_format`, each use of a ledger that has another format than this release raises `DatabaseUnavailable`.
    """
    from fleet import telemetry
    from fleet.ledger.db.database import Database

    settings = settings_of(config, "DATABASE_URL")
    log = telemetry.system_log(settings.log_level, "fleet", telemetry.SYSTEM_LOG)
    with log, closing(Database(settings.database_url, pool_size=2)) as database:
        if not any_format:
            database.pin_format()
        yield database


def operator() -> Actor:
    """Return the actor for audit events: the user who logged in, even under sudo, and the host."""
    sudo_user = os.environ.get("SUDO_USER") if os.getuid() == 0 else None
    try:
        name = sudo_user or pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        name = f"uid{os.getuid()}"
    return Actor(f"ctl:{name}@{platform.node() or 'localhost'}")
