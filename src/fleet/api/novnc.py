"""Reads the modules of noVNC, which draws the web console's screen."""

from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Final

# The installed package, and the copy that the playbooks unpack.
USUAL_FOLDERS: Final = (Path("/usr/share/novnc"), Path("/opt/sf/novnc"))
MAIN: Final = "core/rfb.js"
LIBRARY_FOLDERS: Final = ("core", "vendor")  # the others hold noVNC's own page and its proxy


def read(configured_folder: str) -> Mapping[str, bytes]:
    """Return the modules by their relative paths, or none. Installing or upgrading noVNC needs no restart."""
    for folder in [Path(configured_folder)] if configured_folder else USUAL_FOLDERS:
        try:
            return _read_version(folder, (folder / MAIN).stat().st_ctime_ns)
        except OSError:
            continue
    return {}


@lru_cache(maxsize=1)
def _read_version(folder: Path, _changed_at_ns: int) -> Mapping[str, bytes]:
    files = [file for name in LIBRARY_FOLDERS for file in (folder / name).rglob("*.js")]
    return {str(file.relative_to(folder)): file.read_bytes() for file in files}
