"""The former name of `query`, which installed strategies import."""

from fleet.placement.query import *  # noqa: F403 - a strategy may use any of its names
