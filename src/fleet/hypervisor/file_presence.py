"""Looking for a guest's files. A storage that fails raises OSError, so that no unreadable disk counts as absent.

`Path.glob` and `Path.exists` do not promise that: newer versions of Python take EIO or ESTALE for "not there".
"""

from pathlib import Path


def is_present(path: Path) -> bool:
    try:
        path.stat()
    except FileNotFoundError:
        return False
    return True


def files_in(folder: Path, pattern: str = "*") -> list[Path]:
    """A missing folder has none."""
    try:
        return [path for path in folder.iterdir() if path.match(pattern)]
    except FileNotFoundError:
        return []
