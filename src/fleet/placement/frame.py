"""The former name of `fleet_columns`, which installed strategies import."""

from fleet.placement.fleet_columns import *  # noqa: F403 - a strategy may use any of its names
