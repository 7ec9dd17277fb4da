"""compat(0.1.0): strategies that were written for it import `fleet_columns` by this name."""

from fleet.placement.fleet_columns import *  # noqa: F403 - a strategy may use any of its names
