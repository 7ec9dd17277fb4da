"""compat(0.1.0): strategies that were written for it import `seeded_random` by this name."""

from fleet.placement.seeded_random import *  # noqa: F403 - a strategy may use any of its names
