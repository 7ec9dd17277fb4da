"""compat(0.1.0): strategies that were written for it import `query` by this name."""

from fleet.placement.query import *  # noqa: F403 - a strategy may use any of its names
