"""The faults of a year, as lines that a seed draws or a test writes.

```
hosts 3 replicas 0
day 12 +0 power_cut h1 600    # for 600 s
day 12 +45 silent_bmc h2 30   # begins 45 s later
```

In place of a host, `leader` is that of the leading reconciler, and `receiver` the next one that takes a guest.
"""

import math
import random
from typing import NamedTuple

from tests.overlap.year.faults import FAULTS

DAY_SECONDS = 86_400
FAULTS_OF_YEAR = 30
_BUSIEST_SECONDS = (40, 170)  # after a fault, fleet fences, moves guests and switches on
_SHORT_FAULTS = {"flapping_link", "flapping_ceph", "flapping_uplink"}
_WEIGHTS = {"power_cut": 2, "hang": 2, "lose_ceph": 2, "silent_bmc": 2, "repair": 2}
_WEIGHTS |= dict.fromkeys(_SHORT_FAULTS, 0.4)


class Fault(NamedTuple):
    day: int
    second: int
    kind: str
    host: str
    seconds: int

    def __str__(self) -> str:
        return f"day {self.day} +{self.second} {self.kind} {self.host} {self.seconds}"


class Plan(NamedTuple):
    host_count: int
    replica_count: int  # among the guests, of which there is one more than hosts
    faults: list[Fault]

    def __str__(self) -> str:
        return "\n".join([f"hosts {self.host_count} replicas {self.replica_count}", *map(str, self.faults)])


def parse(script: str) -> Plan:
    heading, *lines = (line.partition("#")[0].split() for line in script.strip().splitlines())
    faults = [Fault(int(day), int(second), kind, host, int(seconds)) for _, day, second, kind, host, seconds in lines]
    _hosts, host_count, _replicas, replica_count = heading
    return Plan(int(host_count), int(replica_count), faults)


def draw(seed: int, fault_count: int = FAULTS_OF_YEAR) -> Plan:
    """Faults come in groups of up to five, or they would hardly ever overlap."""
    chance = random.Random(seed)
    host_count = chance.choice((3, 3, 4, 5))
    kinds = chance.sample(sorted(FAULTS), chance.choice((5, 8, len(FAULTS))))  # with few kinds, rare pairs come up
    weights = [_WEIGHTS.get(kind, 1) for kind in kinds]
    hosts = [f"h{number}" for number in range(1, host_count + 1)]
    faults = []
    while len(faults) < fault_count:
        day = chance.randint(1, 360)
        second = 0
        for kind in chance.choices(kinds, weights, k=chance.choice((1, 2, 3, 3, 4, 5))):
            seconds_max = 150 if kind in _SHORT_FAULTS else chance.choice((600, 3600, 3600, 20_000, 4 * DAY_SECONDS))
            host = chance.choice([*hosts, "leader", *["receiver"] * (2 if second else 0)])
            if host == "receiver":
                second = faults[-1].second + 1
            faults.append(Fault(day, second, kind, host, _spread(chance, seconds_max // 100 + 10, seconds_max)))
            second += chance.choice((_spread(chance, 5, 900), chance.randint(*_BUSIEST_SECONDS)))
    return Plan(host_count, chance.choice((0, 0, 2, 3)), sorted(faults[:fault_count]))


def _spread(chance: random.Random, least: int, most: int) -> int:
    """Each order of magnitude is equally likely."""
    return round(math.exp(chance.uniform(math.log(least), math.log(most))))
