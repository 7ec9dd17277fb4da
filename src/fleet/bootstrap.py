"""Builds the dependencies of a process, after its fork. Clocks, randomness, ids and connections enter here."""

import os
import random
import signal
import time
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

import fleet
from fleet.config import Settings
from fleet.ledger.db.database import Database
from fleet.placement.seeded_random import SEED_MAX
from fleet.placement.stage import all_stages, all_strategies
from fleet.queue.connection import connect
from fleet.queue.console import ConsoleChannel
from fleet.queue.jobs import WakeUp, WakeUps
from fleet.queue.questions import Questions
from fleet.services.access import node_releases
from fleet.services.base.configuration import Configuration
from fleet.services.base.context import Context
from fleet.services.base.failing import FailingNodes
from fleet.services.base.guest_cache import GuestCache
from fleet.services.base.namespace_limits import NamespaceLimits
from fleet.services.base.neighbours import NeighbourCache
from fleet.services.base.view_cache import ViewCache
from fleet.services.base.wake import Wake

POOL_SIZE = 10
FAULT_PAUSE_SECONDS_MAX = 60


def build(settings: Settings, environ: Mapping[str, str], *, pool_size: int = POOL_SIZE) -> Context:
    settings.require("DATABASE_URL", "REDIS_URL")
    wake = Wake(WakeUps(connect(settings.redis_url)))
    database = Database(settings.database_url, pool_size=pool_size)
    questions = Questions(connect(settings.redis_url, blocking=True))
    return replace(
        with_parts(settings, database, wake, environ),
        flush_wake_ups=wake.flush,
        ask=partial(node_releases.ask_own, database, questions.ask),
        open_console=partial(ConsoleChannel.of_api, settings.redis_url),
    )


def with_parts(
    settings: Settings, database: Database, wake: Callable[[WakeUp], None], environ: Mapping[str, str]
) -> Context:
    # Load the plugins now, so that a broken one fails the start and not the first request.
    all_stages()
    all_strategies()
    draws = random.SystemRandom()
    configuration = Configuration(database, time.monotonic, settings)
    database.fault = fault = faults(environ)
    views = ViewCache(database, configuration, time.monotonic, new_uuid)
    return Context(
        settings=settings,
        database=database,
        configuration=configuration,
        views=views,
        neighbours=NeighbourCache(database, time.monotonic),
        guest_cache=GuestCache(database, views, time.monotonic),
        advice_guest_cache=GuestCache(database, views, time.monotonic),
        failing=FailingNodes(database, time.monotonic),
        namespace_limits=NamespaceLimits(database, time.monotonic),
        wake=wake,
        fault=fault,
        seed=lambda: draws.randrange(SEED_MAX + 1),
        new_uuid=new_uuid,
        elapsed=time.monotonic,
        sleep=time.sleep,
        uniform=draws.uniform,
        version=fleet.__version__,
    )


def new_uuid() -> str:
    return str(uuid.uuid4())


def faults(environ: Mapping[str, str]) -> Callable[[str], None]:
    """Return the fault injector for `FLEET_FAULTS="point:kill,other:pause"`.

    At a named point the process writes the file `$FLEET_FAULT_DIR/<point>`. Then it kills itself, or pauses until the
    file `<point>.go` appears.
    """
    wanted = dict(item.split(":", 1) for item in environ.get("FLEET_FAULTS", "").split(",") if ":" in item)
    folder = Path(environ.get("FLEET_FAULT_DIR", "."))

    def fault(point: str) -> None:
        action = wanted.get(point)
        if action is None:
            return
        (folder / point).write_text(str(os.getpid()), encoding="ascii")
        if action == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        deadline = time.monotonic() + FAULT_PAUSE_SECONDS_MAX
        while not (folder / f"{point}.go").exists() and time.monotonic() < deadline:
            time.sleep(0.01)

    return fault
