"""The context that each command receives: its output, its credentials and its connection to the API."""

import hashlib
import os
import re
import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

from fleet.cli.api_client import ApiClient, ApiResponse, LoginFailed, Session, Unexpected
from fleet.cli.outcome import CliRefusal, Misused, reason
from fleet.cli.output import Output, note
from fleet.cli.refusal_text import describe_refusal

URL_DEFAULT: Final = "http://127.0.0.1:13000"
SYSTEM: Final = "system"
PAGE_ITEMS: Final = 500
SILENT_WAIT_SECONDS_MAX: Final = 5
DEV_KEY: Final = Path("var/admin.key")
INSTALLED_KEY: Final = Path("/var/lib/sf/admin.key")


@dataclass(slots=True)
class CliContext:
    output: Output
    url: str
    namespace: str
    key_file: Path | None
    environ: Mapping[str, str]
    ca_file: str | None = None
    _caller: ApiClient | None = None
    _silent_seconds: float = 0.0

    def caller(self) -> ApiClient:
        if self._caller is None:
            key = find_key(self.namespace, self.key_file, self.environ)
            cache = Path(self.environ.get("XDG_CACHE_HOME") or Path(self.environ.get("HOME") or ".") / ".cache")
            name = hashlib.sha256(f"{self.url}\0{self.namespace}\0{key}".encode()).hexdigest()[:32]
            try:
                self._caller = ApiClient(
                    Session(self.url, key, self.namespace, self.sleep, cache / "fleet/tokens" / name, self.ca_file)
                )
            except (Unexpected, ValueError) as error:
                raise Misused(str(error), f"for example --url {URL_DEFAULT}") from None
        return self._caller

    def sleep(self, seconds: float) -> None:
        """Wait before a retry. Say so whenever the waits have added up to a time that a person notices."""
        self._silent_seconds += seconds
        if self._silent_seconds > SILENT_WAIT_SECONDS_MAX and seconds >= 1:
            self._silent_seconds = 0.0
            note(f"the service is busy; retrying in {seconds:.0f} s")
        time.sleep(seconds)

    def close(self) -> None:
        if self._caller is not None:
            self._caller.close()

    def call(self, method: str, path: str, body: Any = None, *, key: str = "") -> Any:
        """Return the body of a successful response, or raise `CliRefusal`."""
        try:
            answer = self.caller().call(method, path, body, key=key)
        except LoginFailed as failure:
            if not isinstance(failure.answer.body, Mapping) or "code" not in failure.answer.body:
                raise
            source = _key_source(self.namespace, self.key_file, self.environ)
            hint = f"login failed at {self.url} for the namespace {self.namespace} with the key from {source}"
            raise CliRefusal(failure.answer.body, hints=[hint]) from None
        if not answer.ok:
            raise _refusal(answer, path, body)
        return answer.body

    def download(self, path: str, write: Callable[[bytes], object]) -> None:
        answer = self.caller().download(path, write)
        if not answer.ok:
            raise _refusal(answer, path, None)

    def get(self, path: str, **query: Any) -> Any:
        encoded = urlencode(without_none(**query), doseq=True)
        return self.call("GET", f"{path}?{encoded}" if encoded else path)

    def pages(self, path: str, *, limit: int | None = None, **query: Any) -> list[Any]:
        """Return all items of a list, or the first `limit`."""
        items: list[Any] = []
        cursor = None
        while True:
            size = PAGE_ITEMS if limit is None else min(PAGE_ITEMS, limit - len(items))
            page = self.get(path, limit=size, cursor=cursor, **query)
            items += page["items"]
            cursor = page["next_cursor"]
            if cursor is None or (limit is not None and len(items) >= limit):
                return items

    def create(self, path: str, body: Any) -> Any:
        """POST with an idempotency key, so that a retry cannot create a duplicate."""
        return self.call("POST", path, body, key=secrets.token_hex(16))


def _refusal(answer: ApiResponse, path: str, body: Any) -> CliRefusal:
    if isinstance(answer.body, Mapping) and "code" in answer.body:
        return describe_refusal(answer.body, path, body)
    return CliRefusal({"code": "unexpected", "status": answer.status, "detail": answer.sentence()})


def without_none(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def segment(name: str) -> str:
    """Quote a name for a URL path. An empty name would address the parent resource."""
    if not name:
        raise Misused("the name is empty", "give a name or a uuid; is a shell variable unset?")
    return quote(name, safe="")


def uuid_segment(text: str, kind: str) -> str:
    if not re.fullmatch(r"[0-9a-fA-F-]+", text):
        raise Misused(f"{text!r} is not a uuid", f"`fleet {kind} list` shows them")
    return text


def find_key(namespace: str, key_file: Path | None, environ: Mapping[str, str]) -> str:
    source = _key_source(namespace, key_file, environ)
    if source is None:
        hint = "give one with --key-file FILE, FLEET_KEY=… or FLEET_KEY_FILE=FILE; "
        if namespace == SYSTEM:
            hint += f"the admin's key is in the service's ADMIN_KEY_FILE ({DEV_KEY} after `./dev run`)"
        else:
            hint += f"the admin can create one: fleet key create {namespace} NAME"
        raise Misused(f"no key for the namespace {namespace}", hint)
    if isinstance(source, str):
        return environ[source].strip()
    try:
        key = source.read_text(encoding="utf-8-sig").strip()
    except (OSError, UnicodeError) as error:
        raise Misused(f"the key file {source} cannot be read: {reason(error)}") from None
    if not key:
        raise Misused(f"the key file {source} is empty")
    return key


def _key_source(namespace: str, key_file: Path | None, environ: Mapping[str, str]) -> Path | str | None:
    """Return the file or the environment variable that holds the key."""
    if key_file is not None:
        return key_file
    if environ.get("FLEET_KEY"):
        return "FLEET_KEY"
    if environ.get("FLEET_KEY_FILE"):
        return Path(environ["FLEET_KEY_FILE"])
    defaults = (DEV_KEY, INSTALLED_KEY) if namespace == SYSTEM else ()
    return next((path for path in defaults if os.access(path, os.R_OK)), None)
