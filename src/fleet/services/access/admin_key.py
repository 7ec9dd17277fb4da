"""The admin's first key, in `ADMIN_KEY_FILE` on each control host."""

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from fleet import limited_file
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespace_keys, namespaces
from fleet.model.access.actor import Actor
from fleet.model.errors import FleetError
from fleet.names import SYSTEM
from fleet.services.access.authentication import BARE_SECRET_RULE, FILE_KEY_PREFIX, hashed, is_bare_secret, matches
from fleet.services.base.idempotency import new_secret
from fleet.telemetry import get_logger

_log = get_logger(__name__)


def ensure_admin_key(database: Database, path: Path, host: str) -> None:
    """Create the file if it is missing, and register its key unless the admin has deleted that key."""
    try:
        if not path.exists():
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with tempfile.NamedTemporaryFile("w", dir=path.parent, prefix=".") as temporary, suppress(FileExistsError):
                print(new_secret(), file=temporary, flush=True)
                os.fsync(temporary.fileno())
                os.link(temporary.name, path)  # unlike a rename, this keeps the key of a process that was faster
                _log.info("api.admin_key_made", path=str(path))
        key = limited_file.read_bytes(path).decode().strip()
    except (OSError, UnicodeError) as error:
        raise FleetError(f"cannot create or read the admin key file {path}: {error}; check ADMIN_KEY_FILE") from None
    if not is_bare_secret(key):
        raise FleetError(
            f"the admin key file {path} holds no usable key: one line of {BARE_SECRET_RULE}; "
            "remove the file to get a new key"
        )
    if path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        _log.warning("api.admin_key_readable", path=str(path), wanted="mode 0600")
    namespaces.ensure(database, SYSTEM)
    name = (FILE_KEY_PREFIX + host)[:63]
    if any(matches(credential.key_hash, key) for credential in namespace_keys.credentials(database, SYSTEM, name)):
        return
    if any(matches(key_hash, key) for key_hash in namespace_keys.tombstones(database)):
        _log.warning("api.admin_key_revoked", path=str(path), remedy="remove the file and restart to get a new key")
    else:
        namespace_keys.replace_key(database, SYSTEM, name, hashed(key), by=Actor(f"sf-api@{host}"))
