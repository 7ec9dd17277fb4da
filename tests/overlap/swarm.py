"""Random steps. Each run has its own few kinds of steps, favourite words and number of instances ("swarm testing").

If every run drew from all steps alike, a rare order of three or four of them would hardly ever come up.
"""

import random
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import islice

from tests.overlap.choices import jobs
from tests.overlap.steps import STEPS
from tests.overlap.world import World

LINES_MAX = 90
DRAWS_MAX = 500  # most drawn steps make no sense once a run has stalled, so this ends it early
OPTIONAL_PER_RUN = (3, 4, 5, 6, 8, 20)
INSTANCES_PER_RUN = (1, 2, 2, 3, 4, 4)  # with few instances, operations meet on the same one
# Steps and words that concern the same thing, each with a factor for its weight. A run with a subject has only one
# optional step besides these. So they keep meeting, however many other steps are added.
SUBJECTS = (
    {"resize": 3, "migrate": 3, "power_off": 1},  # where a guest is
    {
        "resize": 5,
        "disk_gb": 4,
        "fork": 8,
        "snapshot": 0.7,
        "cancel": 5,
        "delete": 0.5,
        "run": 0.3,
    },  # what is copied from a guest
    {"snapshot": 4, "restore": 2, "power_off": 0.7},  # whose data a disk has
    {"power_off": 2, "remove_lost": 6, "register": 3, "power_on": 3, "create": 8, "delete": 0.5},  # what a node holds
)
SUBJECT_SHARES = (0.3, 0.15, 0.15, 0.1)
# A subject with seeds of its own, on hosts that have cores, pages and devices.
HARDWARE = {"power": 2, "stop": 2, "resize": 0.5, "migrate": 1.5, "power_off": 0.5, "cancel": 1, "disturb": 1}
HARDWARE_WEIGHTS = {"create_with": 5, "refit": 12, "equip": 1.5}
# Likewise, on hosts that have a further pool.
DATA_DISKS = {"power": 1, "migrate": 1, "snapshot": 1, "fork": 1, "power_off": 0.5, "cancel": 1, "disturb": 1}
DISK_WEIGHTS = {
    "create_with_disks": 2,
    "add_disk": 5,
    "resize_disk": 3,
    "remove_disk": 5,
    "leave_out": 0.5,
    "hold_disks": 1,
    "release_disks": 2,
}
EMPHASES = (0.5, 1, 2)  # each run multiplies the weight of each step by one of these
TASTES = (1, 1, 6)  # and the weight of each word, such as `force` or `disk_gb`, by one of these
# The chance that the workers do all that is due before the next step. Slow ones let requests pile up, and prompt ones
# let a run get far.
PROMPTNESS = (0, 0, 0, 0.3, 0.7)
CPUS = ((2, 4), (2, 2, 3), (2, 4, 4), (3, 4, 4), (2, 6, 6))  # of each node
STORAGES = (
    ("", "", ""),
    ("", "", ""),
    ("nfs", "nfs", "nfs"),
    ("nfs", "nfs", "nfs"),
    ("nfs", "nfs", ""),
    ("", "nfs", "nfs"),
)


def random_lines(
    world: World, chance: random.Random, *, with_hardware: bool = False, with_disks: bool = False
) -> Iterator[str]:
    """Yield each step after the previous one was taken, so that it suits the world as it is then."""
    world.instances_max = chance.choice(INSTANCES_PER_RUN)
    (subject,) = chance.choices([*SUBJECTS, {}], [*SUBJECT_SHARES, 1 - sum(SUBJECT_SHARES)])
    own_weights = {}
    create = "create"
    if with_hardware:
        world.instances_max += 2
        subject = HARDWARE
        own_weights = HARDWARE_WEIGHTS
        create = "create_with"
    elif with_disks:
        subject = DATA_DISKS
        own_weights = DISK_WEIGHTS
        create = "create_with_disks"
    pool_storages = iter(chance.choice(STORAGES) if with_disks else ())
    tastes: dict[tuple[str, str], int] = defaultdict(partial(chance.choice, TASTES))

    def line(name: str) -> str:
        """Empty: the step makes no sense now."""
        words = [name]
        for choices in STEPS[name].words:
            values = choices(world)
            if not values:
                return ""
            weights = [tastes[name, word] * subject.get(word, 1) for word in map(_last_word, values)]
            words += chance.choices(values, weights)
        return " ".join(words).strip()

    # The first instances land on the smallest node, so that they can outgrow it.
    for name, cpus, storage in zip(("n1", "n2", "n3"), chance.choice(CPUS), chance.choice(STORAGES), strict=False):
        yield f"node {name} {cpus} {storage}".strip()
        if with_hardware:
            yield f"equip {name} {chance.choice(('smt', 'smt', 'smt', 'no-smt'))}"
        if with_disks:
            yield f"pool {name} {next(pool_storages)}".strip()
        if name == "n1" or chance.random() < 0.3:
            yield from filter(None, [line(create)])
            yield from (f"run {job}" for job in jobs(world))
    promptness = chance.choice(PROMPTNESS)
    step_weights = _weights(chance, subject) | own_weights
    names = chance.choices(list(step_weights), list(step_weights.values()), k=DRAWS_MAX)
    for drawn in islice(filter(None, map(line, names)), LINES_MAX):
        yield drawn
        if not drawn.startswith("run ") and chance.random() < promptness:
            yield from (f"run {job}" for job in jobs(world))


def _last_word(value: str) -> str:
    """Of `a disk_gb=4`, that is `disk_gb`."""
    return value.rpartition(" ")[2].partition("=")[0]


def _weights(chance: random.Random, subject: Mapping[str, float]) -> dict[str, float]:
    """Return the weight of each step in one run."""
    optional = [name for name, step in STEPS.items() if step.is_optional]
    wanted = chance.choices(optional, [STEPS[name].weight for name in optional], k=chance.choice(OPTIONAL_PER_RUN))
    if subject:
        wanted = [*subject, wanted[0]]
    return {
        name: 0
        if step.is_optional and name not in wanted
        else step.weight * chance.choice(EMPHASES) * subject.get(name, 1)
        for name, step in STEPS.items()
    }
