"""Routes that read requests strictly.

FastAPI ignores unknown query parameters and the body of a route that takes none. It accepts duplicate keys, NaN and
text that a database cannot store. These routes refuse all of that, and limit the size of a body, which is read before
authentication.
"""

import json
import math
import re
from collections.abc import AsyncGenerator, Callable, Coroutine
from functools import cached_property
from typing import Any, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import APIRouter, Depends, Request, params
from fastapi.dependencies.utils import get_dependant, get_flat_params
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute
from starlette.responses import Response

from fleet.api import dry_run
from fleet.api.access import access_to
from fleet.api.dependencies import check_of
from fleet.api.problems import BodyProblem, errors
from fleet.model.input_errors import first_repeated

BODY_BYTES_MAX: Final = 1024 * 1024
LOGIN_BYTES_MAX: Final = 4 * 1024
INLINE_BYTES_MAX: Final = 64 * 1024
"""Larger bodies are parsed in a thread, one at a time, so that they delay only each other."""
NESTING_MAX: Final = 16
"""MariaDB refuses JSON that is nested more than 32 levels deep, and stored records add a few levels."""
UNKNOWN_PARAMETERS_MAX: Final = 20

_LOGINS: Final = ("/auth", "/sf/auth", "/auth/logout", "/auth/session", "/auth/session/token", "/auth/sign-in/begin")
_BYTES_MAX_BY_PATH: Final = {
    **dict.fromkeys(_LOGINS, LOGIN_BYTES_MAX),
    "/auth/sign-in/finish": 2 * LOGIN_BYTES_MAX,  # some providers have long codes
}
_UNSTORABLE: Final = re.compile(r"[\0\ud800-\udfff]")
_large_bodies: Final = CapacityLimiter(1)


Handler = Callable[[Request], Coroutine[Any, Any, Response]]


def make_router(tag: str, prefix: str = "") -> APIRouter:
    return APIRouter(prefix=prefix, tags=[tag], route_class=StrictRoute, responses=errors(400, 401, 403, 429, 500, 503))


class StrictRoute(APIRoute):
    """Checks the permission that its endpoint declares, whether or not the endpoint asks for the caller.

    A route that reads the raw body itself must declare that as `requestBody` in its `openapi_extra`.
    """

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        check = check_of(access_to(endpoint).permission)
        if check is not None:
            options["dependencies"] = [Depends(check), *(options.get("dependencies") or ())]
        if dry_run.is_taken_by(endpoint):
            # As the first dependency, so that all others get its context.
            options["dependencies"] = [Depends(dry_run.choose_context), *(options.get("dependencies") or ())]
            options["responses"] = {**options["responses"], **dry_run.RESPONSES}
        super().__init__(path, endpoint, **options)
        if self.body_field is None and "requestBody" not in (self.openapi_extra or {}):
            # As the last dependency, so that 401 and 403 come first, as they do for the fields of any other body.
            self.dependant.dependencies.append(get_dependant(path=self.path_format, call=_refuse_body))

    def get_route_handler(self) -> Handler:
        handle = self._lenient_handler()

        async def handle_strictly(request: Request) -> Response:
            if request.scope["query_string"] and (unknown := sorted(request.query_params.keys() - self._query_names)):
                error = {"type": "extra_forbidden", "msg": "unknown parameter"}
                raise RequestValidationError(
                    [{**error, "loc": ("query", name[:100])} for name in unknown[:UNKNOWN_PARAMETERS_MAX]]
                )
            return dry_run.answer(request, await handle(StrictRequest(request.scope, request.receive)))

        return handle_strictly

    def _lenient_handler(self) -> Handler:
        return super().get_route_handler()

    @cached_property
    def _query_names(self) -> set[str]:
        fields = get_flat_params(self.dependant)
        return {field.alias for field in fields if not isinstance(field.field_info, params.Path | params.Header)}


class BareRoute(StrictRoute):
    """For a busy endpoint that takes only the request, and checks its permission itself.

    Even without dependencies, FastAPI spends time solving them.
    """

    def _lenient_handler(self) -> Handler:
        return self.endpoint


class StrictRequest(Request):
    async def stream(self) -> AsyncGenerator[bytes, None]:
        limit = _BYTES_MAX_BY_PATH.get(self.scope["path"], BODY_BYTES_MAX)
        declared = self.headers.get("content-length", "0")
        if declared.isdecimal() and int(declared[:20]) > limit:
            raise BodyProblem(f"is larger than {limit} bytes", code="body_too_large")
        received = 0
        async for chunk in super().stream():
            received += len(chunk)
            if received > limit:
                raise BodyProblem(f"is larger than {limit} bytes", code="body_too_large")
            yield chunk

    async def json(self) -> Any:
        if not hasattr(self, "_json"):
            body = await self.body()
            large = len(body) > INLINE_BYTES_MAX
            self._json = await run_sync(parse, body, limiter=_large_bodies) if large else parse(body)
        return self._json


async def _refuse_body(request: Request) -> None:
    """Accept only what clients send for "nothing": no bytes, `{}` or `null`.

    An ignored field, such as `namespace` in a delete, would make the request act on another object than was meant.
    """
    body = await request.body()
    if not body.strip():
        return
    try:
        value = await request.json()
    except json.JSONDecodeError:
        raise BodyProblem("this route takes no body") from None
    if value is None or value == {}:
        return
    field = _field((next(iter(value)),)) if isinstance(value, dict) else "body"
    raise BodyProblem("this route takes no body; its options, if it has any, are query parameters", field)


def parse(body: bytes) -> Any:
    """Return the JSON value of a body, or raise JSONDecodeError or BodyProblem."""
    try:
        text = body.decode()
        value = json.loads(text, parse_constant=_finite, parse_float=_finite, object_pairs_hook=_unique)
    except UnicodeDecodeError as error:
        raise BodyProblem(f"is not UTF-8 at byte {error.start}") from None
    except json.JSONDecodeError:
        raise
    except (ValueError, RecursionError):
        raise BodyProblem("contains a number that is too long, or is nested too deeply") from None
    if "\\u" in text or text.count("{") + text.count("[") > NESTING_MAX:
        _check_storable(value, ())
    return value


def _finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise BodyProblem(f"{text[:40]} is not a finite number")
    return number


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) != len(pairs):
        raise BodyProblem("appears twice in one object", first_repeated(name for name, _ in pairs)[:100])
    return result


def _check_storable(value: Any, path: tuple[str | int, ...]) -> None:
    if isinstance(value, str) and _UNSTORABLE.search(value):
        raise BodyProblem("contains a NUL or an unpaired surrogate, which cannot be stored", _field(path))
    if isinstance(value, dict | list):
        if len(path) == NESTING_MAX:
            raise BodyProblem(f"is nested more than {NESTING_MAX} levels deep", _field(path[:1]))
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            _check_storable(key, (*path, key))
            _check_storable(item, (*path, key))


def _field(path: tuple[str | int, ...]) -> str:
    return ".".join(part[:100] if part.isprintable() else "?" for part in map(str, path)) or "body"
