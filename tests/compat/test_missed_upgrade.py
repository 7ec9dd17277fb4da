"""Hosts that have missed the upgrade, with the real daemons of their release, which knows nothing of the refusal."""

import subprocess
import sys
from contextlib import closing

import pytest
from sqlalchemy import inspect

from fleet.ledger.backup import loading
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import releases
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.release import RELEASE
from fleet.services.operations.power.power import change_power
from tests.compat.installation import FIFTH, FIRST, FOURTH, SECOND, SIXTH, THIRD
from tests.servers import HOST
from tests.support.api.served import clean_environment
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.programs.releases import installed
from tests.support.rigs.api_load import Api, Client, wait_for
from tests.support.rigs.operation_steps import running
from tests.support.rigs.rig import METRICS, WAIT_SECONDS_MAX, Rig

pytestmark = pytest.mark.system


def of_releases(*in_ci, soak):
    cases = [*in_ci, *(pytest.param(release, marks=pytest.mark.soak) for release in soak)]
    return pytest.mark.parametrize("release", cases, ids=lambda release: release.name)


def environment_of(release):
    wheel = installed(release.commit) or pytest.skip(f"the old wheel needs the history with {release.commit}")
    return {"PYTHONPATH": str(wheel), "PYTHONSAFEPATH": "1"}


def ctl(rig, *arguments):
    command = [sys.executable, "-c", "from fleet.cli.app import main; raise SystemExit(main())", "ctl", *arguments]
    environment = clean_environment() | rig.environment
    return subprocess.run(command, env=environment, capture_output=True, timeout=WAIT_SECONDS_MAX, check=False)


def contents(db):
    return {table: rows(db, f"SELECT * FROM {table}") for table in inspect(db.engine).get_table_names()}


@of_releases(SIXTH, soak=(FIRST, SECOND, THIRD, FOURTH, FIFTH))
def test_control_host_writes_nothing(release, tmp_path, mariadb_url, redis_url):
    """Its daemons first run on, as after a cut in the network. Then they start anew, as after a boot."""
    with closing(Rig(tmp_path, mariadb_url, redis_url, empty=True)) as rig:
        rig.environment |= environment_of(release)
        assert ctl(rig, "migrate-db").returncode == 0
        with closing(Api(rig)) as api:
            admin = api.client()
            assert admin.call("POST", "/nodes", {"name": "n1", "backend": "simulated"}).status == 201
            assert admin.call("PUT", "/nodes/n1/metrics", {"metrics": METRICS}).status == 200
            wait_for(rig, lambda: admin.create("before").status == 201, what="the old API creates a guest")
            token = admin.call("POST", "/nodes/n1/token").body["token"] if release is not FIRST else ""
            leader = rig.start("reconciler")
            wait_for(rig, lambda: leases.holder_of(rig.db, "reconciler"), what="the old reconciler leads")

            migrate.migrate(rig.db)
            upgraded = contents(rig.db)

            assert leader.wait(WAIT_SECONDS_MAX) == 1
            assert admin.create("after").status == 500
            assert admin.call("PUT", "/admin/config/AUTO_SPAWN", {"value": "true"}).status >= 400
            with closing(Client(api.port, token)) as node:
                assert node.call("POST", "/nodes/n1/calls/nodes.announce_stop", {"node": "n1"}).status >= 400
            api.process.kill_group()

        (tmp_path / "notify").write_text(f"json://{HOST}:{api.port}/\n")  # with a target, it writes before any check
        for daemon in ("api", "reconciler", "worker", "resources"):
            process = rig.start(daemon, more={"FLEET_NOTIFY_FILE": str(tmp_path / "notify")})
            assert process.wait(WAIT_SECONDS_MAX) == 1, rig.logs()
        for command in (["migrate-db"], ["backup", str(tmp_path / "backups")], ["set-config", "SURVIVE", "node"]):
            assert ctl(rig, *command).returncode != 0

        assert contents(rig.db) == upgraded
        assert not list(tmp_path.glob("backups/*"))


def test_off_site_copy_of_the_last_release_gets_no_lease(mariadb_url):
    with closing(Database(mariadb_url)) as db:
        migrate_quickly(db)
    script = (
        "import sys; from fleet.ledger.db.database import Database; from fleet.services.offsite import run;"
        "run.OffsiteRun(db=Database(sys.argv[1]), settings=None, restic=None, kept={}, host='old').in_turn()"
    )
    environment = clean_environment() | environment_of(SIXTH)
    command = [sys.executable, "-c", script, mariadb_url]

    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    assert "Unknown column 'number'" in ended.stderr


@pytest.mark.parametrize("was_loaded", [False, True])
def test_upgrade_neither_looks_like_a_loaded_dump_nor_hides_one(was_loaded, tmp_path, mariadb_url, redis_url):
    with closing(Rig(tmp_path, mariadb_url, redis_url, empty=True)) as rig:
        migrate.run_alembic(rig.db, SIXTH.revision)
        created_at_us = loading.table_created_at_us(rig.db)
        stamped_table = created_at_us - 1_000_000 if was_loaded else created_at_us
        execute(
            rig.db,
            "INSERT INTO summaries VALUES ('stamp', JSON_OBJECT('table_created_at_us', :created), :created)",
            created=stamped_table,
        )
        later = f"SELECT 1 FROM DUAL WHERE {{now}} > {created_at_us} + 1100000"  # a table's time has whole seconds
        wait_for(rig, lambda: rows(rig.db, later), what="the next second")

        migrate.migrate(rig.db)

        assert loading.table_created_at_us(rig.db) > created_at_us
        assert loading.read(rig.db).was_loaded is was_loaded


@of_releases(SIXTH, soak=(SECOND, THIRD, FOURTH, FIFTH))
def test_node_keeps_its_guest_and_works_only_after_its_upgrade(release, tmp_path, mariadb_url, redis_url):
    with closing(Rig(tmp_path, mariadb_url, redis_url)) as rig, closing(Api(rig)) as api:
        guest = running(rig, "n1")
        admin = api.client()
        (tmp_path / "token").write_text(admin.call("POST", "/nodes/n1/token").body["token"])
        del rig.environment["FLEET_DATABASE_URL"]
        node = {
            "FLEET_NODE_NAME": "n1",
            "FLEET_API_URL": f"http://{HOST}:{api.port}",
            "FLEET_NODE_TOKEN_FILE": str(tmp_path / "token"),
        }
        change_power(rig.context, guest, None, OperationKind.STOP, by=FLEET)

        old = [rig.start(daemon, more=node | environment_of(release)) for daemon in ("worker", "resources")]
        advice = "rollout.yml --limit n1"
        logs = [tmp_path / "worker-1.log", tmp_path / "resources-2.log"]
        wait_for(rig, lambda: all(log.read_text().count(advice) > 1 for log in logs), what="both daemons call again")

        shown = admin.call("GET", "/nodes/n1").body
        assert (shown["state"], shown["release"]) == ("missing", "0.5.0 or earlier")
        assert [domain.state for domain in rig.driver("n1").domains()] == [DomainState.RUNNING]
        assert rows(rig.db, "SELECT lease_number FROM operations WHERE kind = 'stop'") == [{"lease_number": 0}]
        for process in old:
            assert process.poll() is None
            process.kill()

        for daemon in ("worker", "resources"):
            rig.start(daemon, more=node)
        rig.wait_for_state(guest, InstanceState.STOPPED)
        wait_for(rig, lambda: admin.call("GET", "/nodes/n1").body["state"] == "active", what="the node is back")
        assert (admin.call("GET", "/nodes/n1").body["release"], releases.refused(rig.db)) == (RELEASE, [])


def test_node_takes_no_work_from_the_api_of_the_last_release(tmp_path, mariadb_url, redis_url):
    """It has missed a rollback."""
    with closing(Rig(tmp_path, mariadb_url, redis_url, empty=True)) as rig:
        old = environment_of(SIXTH)
        migrate.run_alembic(rig.db, SIXTH.revision)
        rig.environment |= old
        with closing(Api(rig)) as api:
            admin = api.client()
            admin.call("POST", "/nodes", {"name": "n1", "backend": "simulated"})
            (tmp_path / "token").write_text(admin.call("POST", "/nodes/n1/token").body["token"])
            rig.environment = {key: value for key, value in rig.environment.items() if key not in old}
            node = {"FLEET_API_URL": f"http://{HOST}:{api.port}", "FLEET_NODE_TOKEN_FILE": str(tmp_path / "token")}

            resources = rig.start("resources", "--once", more=node | {"FLEET_NODE_NAME": "n1"})

            assert resources.wait(WAIT_SECONDS_MAX) == 3
            assert "run one release on all hosts" in rig.logs()
            assert admin.call("GET", "/nodes/n1").body["state"] == "created"
