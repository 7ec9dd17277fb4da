"""Where the key comes from, and the file that keeps a token between processes."""

import hashlib
import os
import re
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet import limited_file
from fleet.client.errors import InvalidArgument, MissingKey, reason
from fleet.names import SYSTEM

URL_DEFAULT: Final = "http://127.0.0.1:13000"
DEV_KEY: Final = Path("var/admin.key")
INSTALLED_KEY: Final = Path("/var/lib/sf/admin.key")
TOKEN_SYNTAX: Final = re.compile(r"[!-~]+")  # http.client would quote anything else in its error


def names_key(key_file: object, environ: Mapping[str, str]) -> bool:
    """Whether the user has given a key, which wins over a login. The admin's key file of this machine does not."""
    return bool(key_file or environ.get("FLEET_KEY") or environ.get("FLEET_KEY_FILE"))


def find_key(namespace: str, key_file: Path | None, environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the key, and the variable or the file that holds it."""
    if key_file is None and environ.get("FLEET_KEY"):
        return environ["FLEET_KEY"].strip(), "FLEET_KEY"
    if key_file is None and environ.get("FLEET_KEY_FILE"):
        key_file = Path(environ["FLEET_KEY_FILE"])
    if key_file is None and namespace == SYSTEM:
        key_file = next((path for path in (DEV_KEY, INSTALLED_KEY) if os.access(path, os.R_OK)), None)
    if key_file is None:
        raise missing_key(namespace)
    try:
        key = limited_file.read_bytes(key_file).decode("utf-8-sig").strip()
    except (OSError, UnicodeError) as error:
        raise InvalidArgument(f"the key file {key_file} cannot be read: {reason(error)}") from None
    if not key:
        raise InvalidArgument(f"the key file {key_file} is empty")
    return key, str(key_file)


def missing_key(namespace: str) -> MissingKey:
    if namespace == SYSTEM:
        source = f"the admin's key is in the service's ADMIN_KEY_FILE ({DEV_KEY} after `./dev run`)"
    else:
        source = f"the admin can create one: fleet key create {namespace} NAME"
    return MissingKey(
        f"no key for the namespace {namespace}",
        "give one with FLEET_KEY=… or FLEET_KEY_FILE=FILE, or run `fleet login`",
        source,
    )


def token_folder(environ: Mapping[str, str]) -> Path:
    cache = environ.get("XDG_CACHE_HOME") or Path(environ.get("HOME") or ".", ".cache")
    return Path(cache, "fleet/tokens")


class TokenFile:
    """Saves short-lived programs the login, which is slow on purpose. They work without it, so errors are ignored."""

    def __init__(self, folder: Path, *identity: str) -> None:
        self._path = folder / hashlib.sha256("\0".join(identity).encode()).hexdigest()[:32]

    def read(self) -> str | None:
        with suppress(OSError, UnicodeError):
            token = self._path.read_text(encoding="ascii").strip()
            if TOKEN_SYNTAX.fullmatch(token):
                return token
        return None

    def write(self, token: str) -> None:
        with suppress(OSError):
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with tempfile.NamedTemporaryFile("w", dir=self._path.parent, delete=False) as file:  # for its owner only
                file.write(token)
            Path(file.name).replace(self._path)

    def remove(self) -> None:
        with suppress(OSError):
            self._path.unlink()
