"""Fill a ledger as users do and save it, for later releases to open.

Run it in a checkout of the release to keep: `python -m tests.compat.build_baseline`. It takes some minutes. The
files are named after the ledger revision:

- an SQL script for each database
- a JSON file for each database, with the secrets, the simulated nodes' domains, the snapshot store and the release's
  answer to every GET
- the names that users and programs rely on

The steps are in `scenario`, and use the HTTP API and the daemons. They end with work of every kind still open, which
test_old_ledgers.py lets a later release finish.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path

import httpx

from fleet.ledger.backup import history as backup_history
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.services.runtime import cluster_config
from tests.compat import baseline_files
from tests.compat.api_responses import answers, api
from tests.compat.baseline_files import BASELINES
from tests.compat.packed_files import pack
from tests.compat.scenario import basics, equipment, maintenance, open_work, safekeeping, snapshots, tenants, upkeep
from tests.compat.scenario.driver import DAY_SECONDS, Scenario, terminating
from tests.compat.sql_script import dump
from tests.compat.surface import surface
from tests.servers import MariaDBServer, RedisServer, fresh_database
from tests.support.api.served import As, Served
from tests.support.databases import time_travel
from tests.support.ledger.fleet_setup import execute

SAMPLE_AGE_MAX_SECONDS = 500
CONTROL_HOST = "control"


def add_past(database: Database) -> None:
    """Write what must be old: an event for retention to delete, and a backup that is overdue."""
    with time_travel.ago(database, 100 * DAY_SECONDS):
        cluster_config.put(database, "INSTANCE_OVERHEAD_MB", "64", by="system/operator")
    # `fleet ctl backup` ends with this call. The command needs MariaDB, and would store this machine's name and path.
    with time_travel.ago(database, 3 * DAY_SECONDS):
        backup_history.record_success(database, CONTROL_HOST, "/var/backups/sf/fleet-control.zip")


def fill(scenario: Scenario) -> As:
    """Do the work that ends within this release. Return a caller of `tenant`."""
    # No daemon publishes samples, so the last ones must last until a later release has finished the open work.
    scenario.configure("NODE_METRICS_MAX_AGE_SECONDS", SAMPLE_AGE_MAX_SECONDS)
    for key in ("AUTO_EVACUATE", "AUTO_RETURN", "AUTO_LEAVE_BROKEN_HOST"):  # the fence file would turn them on
        scenario.configure(key, "false")
    scenario.configure("RECOVERY_PACE", "normal")
    basics.add_nodes(scenario)
    tenant = basics.add_namespaces(scenario)
    basics.add_instances(scenario, tenant)
    basics.add_images(scenario)
    basics.add_guest_options(scenario, tenant)
    open_work.add_instances_on_own_nodes(scenario)
    snapshots.add_snapshots(scenario)
    equipment.add_nodes(scenario)
    tenants.add_nodes(scenario)
    safekeeping.add_node(scenario)
    scenario.renew_samples()
    lab = equipment.add_quotas(scenario)
    with terminating(scenario.reconciler()), terminating(scenario.worker()):
        upkeep.add_fencings(scenario)
        upkeep.begin_automatic_fencing(scenario)
        equipment.add_hardware(scenario, lab)
        equipment.add_data_disks(scenario, lab)
        equipment.add_destinations(scenario)
        tenants.add_shop(scenario)
        snapshots.add_import(scenario)
        safekeeping.add_office(scenario)
        maintenance.add_nodes(scenario)
        upkeep.add_cut_off_node(scenario)
        upkeep.finish_automatic_fencing(scenario)
        upkeep.add_pressure(scenario)
    snapshots.add_refused_snapshot(scenario, lab)
    upkeep.add_backtest(scenario)
    scenario.settle()
    # All later releases run on this ledger, so its records must not expire.
    for key in ("EVENTS_RETENTION_DAYS", "DECISIONS_RETENTION_DAYS"):
        scenario.configure(key, 36_500)
    scenario.ask("POST", "/nodes/cordoned/cordon")
    return tenant


def leave_work_open(scenario: Scenario, tenant: As) -> None:
    scenario.renew_samples()
    tenants.add_rbd_node(scenario)
    with terminating(scenario.reconciler()):
        maintenance.leave_first_wave(scenario)
        open_work.leave_disk_repair(scenario)
        open_work.leave_equipped_moves(scenario)
        open_work.leave_disk_changes(scenario)
        tenants.leave_operations(scenario)
        safekeeping.leave_operations(scenario)
        open_work.leave_migrations(scenario)
        open_work.leave_operations(scenario, tenant)
        open_work.leave_tasks(scenario)  # last: a task gives up a move that no worker takes within a minute
    maintenance.leave_released_guest(scenario)


def build(database_url: str, redis_url: str, folder: Path, target: Path) -> None:
    """Run the scenario on an empty database, and save it as `target` with the suffixes .sql and .json."""
    served = Served(folder, database_url, redis_url, workers=1)
    with served.config.open("a") as config:
        config.write(f"INSTANCES_PATH={folder}\n")
    database = Database(database_url)
    migrate.migrate(database)
    add_past(database)
    served.start()
    try:
        scenario = Scenario(served, database)
        tenant = fill(scenario)
        leave_work_open(scenario, tenant)
        differences = scenario.ask("POST", "/admin/ledger/verify")["differences"]
        assert not differences, differences
    except httpx.HTTPError:
        print(served.log.read_text(), file=sys.stderr)
        raise
    finally:
        served.stop()
    # No setting overrides the name that the snapshot store takes from the machine.
    execute(database, "UPDATE snapshot_hosts SET host = :host", host=CONTROL_HOST)
    at_us = now_us(database)
    domains = {file.name: json.loads(file.read_text()) for file in sorted(folder.glob("simulated-domains/*.json"))}
    with api(database_url, at_us, served.admin_key) as client:
        responses = answers(client)
    # That API has registered this machine's own store, if it has one.
    execute(database, "DELETE FROM snapshot_hosts WHERE host <> :host", host=CONTROL_HOST)
    store = pack(folder / "snapshots")
    kept = {"at_us": at_us, "secrets": scenario.secrets, "domains": domains, "snapshot_store": store, **responses}
    lines = (f"{json.dumps(key)}: {json.dumps(value, separators=(',', ':'))}" for key, value in kept.items())
    baseline_files.add(target.with_suffix(".json"), "{\n" + ",\n".join(lines) + "\n}\n")
    baseline_files.add(target.with_suffix(".sql"), dump(database_url))
    database.close()


def main() -> None:
    """Build the baseline of this release on both databases."""
    baseline_files.add(BASELINES / f"{migrate.head()}-surface.json", json.dumps(surface(), indent=0) + "\n")
    with RedisServer() as redis, MariaDBServer() as mariadb, fresh_database(mariadb) as mariadb_url:
        for name, url in (("sqlite", "sqlite:///{}/ledger.db"), ("mariadb", mariadb_url)):
            with tempfile.TemporaryDirectory(prefix="fleet-baseline-") as folder:
                redis.flush()
                build(url.format(folder), redis.url(), Path(folder), BASELINES / f"{migrate.head()}-{name}")


if __name__ == "__main__":
    main()
