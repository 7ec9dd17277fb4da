"""The former name of `seeded_random`, which installed strategies import."""

from fleet.placement.seeded_random import *  # noqa: F403 - a strategy may use any of its names
