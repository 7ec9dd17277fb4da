"""The context that each command receives: its output, its credentials and its client."""

import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from fleet.cli.outcome import Misused
from fleet.cli.printing.output import Output, note
from fleet.names import SYSTEM

if TYPE_CHECKING:
    from fleet.client import Client

SILENT_WAIT_SECONDS_MAX: Final = 5


@dataclass(slots=True)
class CliContext:
    output: Output
    url: str
    namespace: str
    key_file: Path | None
    environ: Mapping[str, str]
    ca_file: str | None = None
    is_url_given: bool = True
    is_namespace_given: bool = True
    _api: "Client | None" = None
    _silent_seconds: float = 0.0

    @property
    def api(self) -> "Client":
        """Made on first use, because some commands need no key."""
        if self._api is None:
            from fleet.client import Client

            if not (self.url and self.namespace):  # the client would take the default, which may be another cluster
                raise Misused("--url and --as must not be empty", "is a shell variable unset?")
            self._api = Client.from_env(
                url=self.url,
                namespace=self.namespace,
                key_file=self.key_file,
                ca_file=self.ca_file,
                environ=self.environ,
                cache_token=True,
                sleep=self._sleep,
            )
        return self._api

    @property
    def is_admin(self) -> bool:
        """Whether the user reads the whole cluster. Only in `system` does that need a request."""
        return self.api.namespace == SYSTEM and self.api.permissions().admin

    def _sleep(self, seconds: float) -> None:
        """Wait before a retry. Say so whenever the waits have added up to a time that a person notices."""
        self._silent_seconds += seconds
        if self._silent_seconds > SILENT_WAIT_SECONDS_MAX and seconds >= 1:
            self._silent_seconds = 0.0
            note(f"the service is busy; retrying in {seconds:.0f} s")
        time.sleep(seconds)

    def close(self) -> None:
        if self._api is not None:
            self._api.close()


def uuid_segment(text: str, kind: str) -> str:
    if not re.fullmatch(r"[0-9a-fA-F-]+", text):
        raise Misused(f"{text!r} is not a uuid", f"`fleet {kind} list` shows them")
    return text
