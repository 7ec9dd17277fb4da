"""The lists of Shaken Fist have no pages. One that is too long is refused, because a client would trust a part."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, TypeVar

from starlette.requests import Request
from starlette.responses import Response

from fleet.api.schemas import NO_STORE, json_bytes
from fleet.api.throttles import CpuThrottle
from fleet.model.errors import Conflict
from fleet.services.access.authentication import Caller

R = TypeVar("R")

PAGE: Final = 200
ITEMS_MAX: Final = 10_000
BYTES_MAX: Final = 32 * 2**20


def in_pages(read_after: Callable[[R | None], Sequence[R]]) -> Iterator[R]:
    """`read_after` returns up to `PAGE` records after the given one. The consumer limits their number."""
    page = read_after(None)
    yield from page
    while len(page) == PAGE:
        page = read_after(page[-1])
        yield from page


def too_long(command: str) -> Conflict:
    limit = f"{ITEMS_MAX:,} items or {BYTES_MAX // 2**20} MiB"
    return Conflict(f"the list is longer than {limit}, and this API has no pages; use `{command}`")


async def whole_list(
    request: Request, caller: Caller, read: Callable[[], Iterable[Mapping[str, Any] | str]], command: str
) -> Response:
    """Answer with a JSON array. `command` can page through the same list.

    It can cost as much as a hundred pages, so the namespaces take turns at one thread, and pay for its time.
    """

    def encode() -> Response:
        parts: list[bytes] = []
        size = 0
        for item in read():
            parts.append(json_bytes(item))
            size += len(parts[-1])
            if len(parts) > ITEMS_MAX or size > BYTES_MAX:
                raise too_long(command)
        return Response(b"[%b]" % b",".join(parts), headers=NO_STORE, media_type="application/json")

    throttle: CpuThrottle = request.app.state.whole_list_throttle
    return await throttle.run(caller.namespace, encode)
