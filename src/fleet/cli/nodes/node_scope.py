"""The node that `fleet node use` has selected. The client keeps one for each service and namespace."""

import hashlib
from pathlib import Path

from fleet.cli.outcome import Misused
from fleet.cli.session import CliContext
from fleet.client.errors import reason


def load(cli: CliContext) -> str | None:
    try:
        return _file(cli).read_text(encoding="ascii").strip() or None
    except (OSError, UnicodeError):
        return None


def store(cli: CliContext, node: str | None) -> None:
    file = _file(cli)
    try:
        if node is None:
            file.unlink(missing_ok=True)
        else:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"{node}\n", encoding="ascii")
    except OSError as error:
        raise Misused(
            f"{file} cannot be written: {reason(error)}", "set XDG_CONFIG_HOME to a writable folder"
        ) from None


def _file(cli: CliContext) -> Path:
    folder = Path(cli.environ.get("XDG_CONFIG_HOME") or Path(cli.environ.get("HOME") or ".") / ".config")
    return folder / "fleet/scopes" / hashlib.sha256(f"{cli.url}\0{cli.namespace}".encode()).hexdigest()[:32]
