"""Runs the commands of the operator pages against a test's own MariaDB, and checks their result."""

import re
import subprocess
import textwrap
from pathlib import Path

from tests.provision import MARIADB_DUMP, required
from tests.servers import HOST, STATEMENT_SECONDS_MAX, MariaDBServer

ROOT = Path(__file__).parents[2]
ROLES = ROOT / "deploy/ansible/roles"
# Pages are named from docs/operator.
ALERTS = "../reference/alerts.md"


def blocks(page, heading):
    """Return the commands under a heading of the first or second level, up to the next of the second."""
    text = (ROOT / "docs/operator" / page).read_text()
    section = re.split(rf"(?m)^##? {re.escape(heading)}$", text)[1].split("\n## ")[0]
    return [textwrap.dedent(block) for block in re.findall(r"(?s)```sh\n(.*?) *```", section)]


def restore_by_hand():
    """Its last step refers to the commands of the rebuild."""
    _, rebuild = blocks("backup.md", "Rebuild without a backup")
    return [*blocks("restore-by-hand.md", "Restore by hand"), rebuild]


def assert_replicates(primary, *replicas):
    """The arguments are container hosts."""

    def ask(host, statement):
        return host.run("mariadb -BN", stdin=statement)

    assert ask(primary, "SELECT @@read_only, @@rpl_semi_sync_master_enabled; SHOW SLAVE STATUS") == "0\t1"
    position = ask(primary, "SELECT @@gtid_binlog_pos")
    for replica in replicas:
        assert ask(replica, f"SELECT @@read_only, MASTER_GTID_WAIT('{position}', 100)") == "1\t0"


def mariadb_of_role(server_id, *more_options):
    """A server with the settings of the role sf_mariadb, without TLS."""
    settings = re.findall(r"(?m)^(\w+) = (\w+)$", (ROLES / "sf_mariadb/templates/90-fleet.cnf.j2").read_text())
    options = [f"--{name}={value}" for name, value in settings if name != "require_secure_transport"]
    return MariaDBServer(options=[*options, f"--server-id={server_id}", *more_options])


def shell(server, script, *, dumped=None):
    """Run a script as on the host of `server`. `mariadb-dump` reads that server, or `dumped`."""
    dump, login = required(MARIADB_DUMP), server.folder / "backup.cnf"
    login.write_text(f"[client]\nhost={HOST}\nport={(dumped or server).port}\nuser=sf_backup\nskip-ssl\n")
    script = script.replace("--defaults-extra-file=/etc/mysql/fleet-backup.cnf", f"--defaults-file={login}")
    prelude = f"""
        PATH={dump.path.parent}:$PATH
        mariadb() {{ command mariadb --no-defaults --socket={server.folder}/socket --user=root "$@"; }}
    """
    done = subprocess.run(
        ["bash", "-ec", prelude + script],
        cwd=server.folder,
        env=dump.environment(),
        capture_output=True,
        text=True,
        timeout=STATEMENT_SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def sql(server, *statements):
    with server.connect(seconds=STATEMENT_SECONDS_MAX) as connection, connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)
        return cursor.fetchall()


def add_account(server, name, *grants):
    account = f"{name}@'{HOST}'"
    sql(server, "SET sql_log_bin = 0", f"CREATE USER {account}", *(f"GRANT {grant} TO {account}" for grant in grants))
