"""What guests get, by the latest figures in the ledger."""

from collections.abc import Iterable
from heapq import nlargest, nsmallest
from itertools import islice
from typing import Final, NamedTuple

from fleet.ledger.nodes.loads import LoadedGuest

GUESTS_AT_ONCE: Final = 5000
WAIT_THREADS_MIN: Final = 0.01  # even an idle guest on an idle host waits a little


class Top(NamedTuple):
    busiest: list[LoadedGuest]
    most_starved: list[LoadedGuest]
    at_limit: list[LoadedGuest]  # such a guest mostly waits for I/O, so the other lists would miss it
    total: int


def top(guests: Iterable[LoadedGuest], limit: int) -> Top:
    """Rank by CPU use, and by the wait of each vCPU, without holding all guests in memory."""
    busiest: list[LoadedGuest] = []
    starved: list[LoadedGuest] = []
    at_limit: list[LoadedGuest] = []
    total = 0
    remaining = iter(guests)
    while page := list(islice(remaining, GUESTS_AT_ONCE)):
        total += len(page)
        busiest = nlargest(limit, busiest + page, key=lambda guest: guest.load.cpu_use or 0)
        waiting = [guest for guest in page if (guest.load.cpu_wait or 0) >= WAIT_THREADS_MIN]
        starved = nlargest(limit, starved + waiting, key=lambda guest: (guest.load.cpu_wait or 0) / max(guest.cpus, 1))
        limited = [guest for guest in page if guest.load.reached_bits]
        at_limit = nsmallest(limit, at_limit + limited, key=lambda guest: (guest.namespace, guest.name))
    return Top(busiest=busiest, most_starved=starved, at_limit=at_limit, total=total)
