"""Keeps `SPAWN_COMMAND`s that name this module working. The provider is `fleet.trial.simulated_provider`."""

import runpy

if __name__ == "__main__":
    runpy.run_module("fleet.trial.simulated_provider", run_name="__main__")
