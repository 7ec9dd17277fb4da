"""The playbooks and the wheel of an earlier release, and wheels of releases to come."""

import zipfile
from pathlib import Path

from fleet.release import LEDGER_FORMAT
from tests.deploy.images import PIP, download, run
from tests.deploy.roots import REPOSITORY

NEXT_FORMAT = "r9000"
REVISION = f"""
from alembic import op
revision = "{NEXT_FORMAT}"
down_revision = "{LEDGER_FORMAT}"
def upgrade():
    op.create_index("probe", "namespaces", ["created_at"], if_not_exists=True)
"""


def check_out(commit: str, requirements: str, folder: Path) -> Path:
    """Unpack a release and download its dependencies to `folder`/wheels. Return its own wheel."""
    run("sh", "-c", 'git -C "$0" archive "$1" | tar -x -C "$2"', REPOSITORY, commit, folder)
    run(*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", folder, folder)
    lines = (folder / requirements).read_text().splitlines()
    pins = [line.split(";")[0].rstrip(" \\") for line in lines if "==" in line]
    download(*PIP, "download", "--no-deps", "--python-version=3.11", "--dest", folder / "wheels", *pins)
    (wheel,) = folder.glob("*.whl")
    return wheel


def with_next_format(wheel: Path, folder: Path, *, fails: bool = False) -> Path:
    """Copy the wheel, with a revision that adds the index `probe`. With `fails`, the revision then raises."""
    newer = folder / wheel.name
    with zipfile.ZipFile(wheel) as source, zipfile.ZipFile(newer, "w") as target:
        for name in source.namelist():
            content = source.read(name)
            if name == "fleet/release.py":
                content = content.replace(LEDGER_FORMAT.encode(), NEXT_FORMAT.encode())
            target.writestr(name, content)
        revision = REVISION + ("    raise RuntimeError('the revision fails')\n" if fails else "")
        target.writestr(f"fleet/ledger/migrations/versions/{NEXT_FORMAT}_probe.py", revision)
    return newer
