"""`sf-api`, in which every chain of increments grows to the greatest length."""

from daemons.api import main
from fleet.model.snapshots import snapshot_chains

snapshot_chains.LENGTHS = 1

if __name__ == "__main__":
    raise SystemExit(main())
