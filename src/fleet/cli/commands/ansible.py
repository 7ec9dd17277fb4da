"""`fleet ansible`."""

import json
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Annotated, Final

from typer import Option

import fleet
from fleet.cli.outcome import Misused
from fleet.cli.parsing.flags import CommandGroup
from fleet.cli.printing.output import warn
from fleet.cli.session import CliContext
from fleet.client.errors import reason

app = CommandGroup()
COLLECTION: Final = "fleet.cloud"
BELOW_PATH: Final = Path("ansible_collections", *COLLECTION.split("."))
IN_WHEEL: Final = Path(fleet.__file__).parent / "ansible_collection"
IN_CHECKOUT: Final = Path(fleet.__file__).parents[2] / "deploy/ansible/collections" / BELOW_PATH
MANIFEST: Final = "MANIFEST.json"
USER_PATH: Final = Path("~/.ansible/collections")


@app.command()
def install(
    cli: CliContext,
    path: Annotated[
        Path | None,
        Option("--path", "-p", metavar="FOLDER", help="Default: Ansible's first collections path"),
    ] = None,
) -> None:
    """Install the collection fleet.cloud, or replace it after an upgrade of fleet."""
    searched = _collections_paths()
    folder = _above_collections(path or (searched[0] if searched else USER_PATH))
    target = folder / BELOW_PATH
    try:
        if target.is_symlink() or (target.exists() and not (target / MANIFEST).is_file()):
            raise Misused(f"{target} exists, and is not an installed collection", "remove it, or choose another --path")
        _copy_to(target)
    except OSError as error:
        raise Misused(f"{target} cannot be written: {reason(error)}", "choose another folder with --path") from None

    if searched is None:
        warn(f"the collection needs Ansible in fleet's own Python: {sys.executable} -m pip install ansible-core")
    elif folder not in searched:
        warn(f"Ansible looks there only for a playbook beside it, or after: export ANSIBLE_COLLECTIONS_PATH={folder}")
    cli.output.text(f"{COLLECTION} {fleet.__version__} is installed in {target}")
    if not cli.output.is_human:
        cli.output.record({"collection": COLLECTION, "version": fleet.__version__, "path": str(target)})


def _collections_paths() -> list[Path] | None:
    """Return the folders that Ansible's configuration names, or None if this Python has no Ansible."""
    try:
        from ansible.constants import COLLECTIONS_PATHS
    except ImportError:
        return None
    return [_above_collections(Path(path)) for path in COLLECTIONS_PATHS]


def _above_collections(path: Path) -> Path:
    """Ansible accepts a collections path with or without `ansible_collections` at its end."""
    path = path.expanduser().resolve()
    return path.parent if path.name == "ansible_collections" else path


def _copy_to(target: Path) -> None:
    """Swap in a complete copy, so that no file of an earlier release stays, and a full disk keeps the old one."""
    namespace, name = COLLECTION.split(".")
    info = {"namespace": namespace, "name": name, "version": fleet.__version__, "dependencies": {}}
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent, prefix=".install-") as scratch:
        copy = Path(scratch, "new")
        source = IN_WHEEL if IN_WHEEL.is_dir() else IN_CHECKOUT
        shutil.copytree(source, copy, ignore=shutil.ignore_patterns("__pycache__"))
        (copy / MANIFEST).write_text(json.dumps({"collection_info": info, "format": 1}, indent=2) + "\n")
        if target.exists():
            target.rename(Path(scratch, "old"))
        copy.rename(target)
