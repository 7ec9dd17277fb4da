"""What guests get, by the latest figures in the ledger."""

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice
from typing import Final, NamedTuple

from fleet.ledger.nodes.loads import LoadedGuest

GUESTS_AT_ONCE: Final = 5000
WAIT_THREADS_MIN: Final = 0.01  # even an idle guest on an idle host waits a little


class Top(NamedTuple):
    busiest: list[LoadedGuest]
    most_starved: list[LoadedGuest]
    total: int


def top(guests: Iterable[LoadedGuest], limit: int) -> Top:
    """Rank by CPU use, and by the wait of each vCPU, without holding all guests in memory."""
    busiest: list[LoadedGuest] = []
    starved: list[LoadedGuest] = []
    total = 0
    remaining = iter(guests)
    while page := list(islice(remaining, GUESTS_AT_ONCE)):
        total += len(page)
        busiest = nlargest(limit, busiest + page, key=lambda guest: guest.load.cpu_use or 0)
        waiting = [guest for guest in page if (guest.load.cpu_wait or 0) >= WAIT_THREADS_MIN]
        starved = nlargest(limit, starved + waiting, key=lambda guest: (guest.load.cpu_wait or 0) / max(guest.cpus, 1))
    return Top(busiest, starved, total)
