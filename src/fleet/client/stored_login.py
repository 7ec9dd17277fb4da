"""The logins that `fleet login` has stored, one for each cluster, in a file that only its owner can read."""

import json
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from fleet.client.credentials import URL_DEFAULT
from fleet.client.errors import InvalidArgument, reason


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    url: str  # of several hosts with commas
    secret: str = field(repr=False)
    person: str = ""
    namespace: str = ""
    grant: str | None = None  # the chosen one in `namespace`
    namespaces: list[str] = field(default_factory=list)  # all of the sign-in, for hints
    ca_file: str | None = None

    def is_for(self, url: str | Sequence[str]) -> bool:
        return not _hosts(self.url).isdisjoint(_hosts(url))


class LoginFile:
    def __init__(self, environ: Mapping[str, str]) -> None:
        """Without a home there is no file: one in the working directory could be anybody's."""
        home = environ.get("HOME")
        state = environ.get("XDG_STATE_HOME") or (home and Path(home, ".local/state"))
        self.path = Path(state, "fleet/logins.json") if state else None

    def find(self, url: str | Sequence[str] | None) -> Login | None:
        """Without a URL, return the latest login. After its logout, no command slips to an earlier cluster."""
        logins, default_url = self._read()
        wanted = [url] if url else [default_url or URL_DEFAULT, URL_DEFAULT]
        return next((login for address in wanted for login in logins if login.is_for(address)), None)

    def store(self, login: Login) -> None:
        logins, _ = self._read()
        self._write([login, *(other for other in logins if not other.is_for(login.url))], login.url)

    def remove(self, login: Login) -> None:
        logins, default_url = self._read()
        self._write([other for other in logins if other != login], default_url)

    def _read(self) -> tuple[list[Login], str | None]:
        """A damaged file counts as empty, so that a new login replaces it."""
        if self.path is None:
            return [], None
        try:
            document = json.loads(self.path.read_bytes())
            return [Login(**fields) for fields in document["logins"]], document["default_url"]
        except (OSError, ValueError, KeyError, TypeError):
            return [], None

    def _write(self, logins: Sequence[Login], default_url: str | None) -> None:
        if self.path is None:
            raise InvalidArgument("the login cannot be stored, because HOME is not set")
        try:
            self.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with tempfile.NamedTemporaryFile("w", dir=self.path.parent, delete=False) as file:  # with the mode 0600
                json.dump({"default_url": default_url, "logins": [asdict(login) for login in logins]}, file)
            Path(file.name).replace(self.path)
        except OSError as error:
            raise InvalidArgument(f"the login cannot be stored in {self.path}: {reason(error)}") from None


def _hosts(url: str | Sequence[str]) -> set[str]:
    given = url.split(",") if isinstance(url, str) else url
    return {address.strip().rstrip("/") for address in given} - {""}
