"""An answer of the API, and the exception that it stands for."""

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from fleet.client.errors import BY_CODE, BY_STATUS, ApiError, UnexpectedResponse

QUOTED_CHARACTERS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class Response:
    """`seconds` is the duration of the last attempt, `repeats` the number of retries after a `Retry-After`."""

    status: int
    body: Any = field(repr=False)  # it may hold a key or a token
    seconds: float = 0.0
    repeats: int = 0
    retry_after: str = ""

    @property
    def ok(self) -> bool:
        return 200 <= self.status < 300

    @property
    def code(self) -> str | None:
        """None unless the body is one of fleet's problem documents."""
        code = self.body.get("code") if isinstance(self.body, Mapping) and not self.ok else None
        return code if isinstance(code, str) else None

    @property
    def refuses_token(self) -> bool:
        """After many bad tokens from one address, the API rejects a bad token with 429 instead of 401."""
        is_limited = self.status == 429 and isinstance(self.body, Mapping) and self.body.get("budget") == "tokens"
        return self.status == 401 or is_limited

    @property
    def retry_seconds(self) -> float:
        """`Retry-After` has seconds or an HTTP date. An invalid value counts as one second."""
        from email.utils import parsedate_to_datetime  # noqa: PLC0415 - slow, and every command imports this module

        with suppress(ValueError):
            return max(0.0, float(self.retry_after))
        with suppress(ValueError, OverflowError):
            return max(0.0, parsedate_to_datetime(self.retry_after).timestamp() - time.time())
        return 1.0

    def sentence(self) -> str:
        if self.code:
            return f"{self.status} {self.code}: {self.body.get('detail') or self.body.get('title', '')}"
        return f"{self.status}: {str(self.body)[:QUOTED_CHARACTERS_MAX]}"

    def error(self, path: str, *hints: str, body: Any = None) -> ApiError | UnexpectedResponse:
        """Return the exception for a refused request. `body` is the one that was sent."""
        if self.code is None:
            return UnexpectedResponse(f"{path} answered {self.sentence()}", status=self.status)
        kind = BY_CODE.get(self.code) or BY_STATUS.get(self.status, ApiError)
        return kind(self.body, *hints, path=path, body=body if isinstance(body, Mapping) else None)


def decoded(content: bytes) -> Any:
    """Return JSON as data, and anything else as text."""
    try:
        return json.loads(content) if content else None
    except ValueError:
        return content.decode(errors="replace")
