"""Random steps. Each run has its own few kinds of steps, favourite words and number of instances ("swarm testing").

If every run drew from all steps alike, a rare order of three or four of them would hardly ever come up.
"""

import random
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import islice

from tests.overlap.choices import jobs
from tests.overlap.steps.catalogue import STEPS
from tests.overlap.themes import Theme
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
EMPHASES = (0.5, 1, 2)  # each run multiplies the weight of each step by one of these
TASTES = (1, 1, 6)  # and the weight of each word, such as `force` or `disk_gb`, by one of these
CPUS = ((2, 4), (2, 2, 3), (2, 4, 4), (3, 4, 4), (2, 6, 6))  # of each node
STORAGES = (
    ("", "", ""),
    ("", "", ""),
    ("nfs", "nfs", "nfs"),
    ("nfs", "nfs", "nfs"),
    ("nfs", "nfs", ""),
    ("", "nfs", "nfs"),
)


def random_lines(world: World, chance: random.Random, theme: Theme) -> Iterator[str]:
    """Yield each step after the previous one was taken, so that it suits the world as it is then."""
    world.instances_max = chance.choice(INSTANCES_PER_RUN)
    (subject,) = chance.choices([*SUBJECTS, {}], [*SUBJECT_SHARES, 1 - sum(SUBJECT_SHARES)])
    subject = theme.subject or subject
    if theme.has_hardware:
        world.instances_max += 2
    pool_storages = iter(chance.choice(STORAGES) if theme.has_pools else ())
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
        if theme.has_hardware:
            yield f"equip {name} {chance.choice(('smt', 'smt', 'smt', 'no-smt'))}"
        if theme.has_pools:
            yield f"pool {name} {next(pool_storages)}".strip()
        if name == "n1" or chance.random() < 0.3:
            yield from filter(None, [line(theme.create)])
            yield from (f"run {job}" for job in jobs(world))
    promptness = chance.choice(theme.promptness)
    step_weights = _weights(chance, subject) | theme.weights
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
