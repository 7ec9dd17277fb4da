"""Looking up a name in a folder that other hosts change."""

import os
from contextlib import suppress
from pathlib import Path


def fresh(path: Path) -> Path:
    """Return the path, whose next lookup sees all that other hosts have done in its folder so far.

    An NFS client remembers whether a name exists until it sees that the folder has changed, and asks for that only
    after up to `acdirmax`, 60 s by default. Opening the folder makes it ask at once: see "Close-to-open cache
    consistency" and "Directory entry caching" in nfs(5). The mount option `nocto` turns this off.
    """
    with suppress(OSError):  # the lookup itself reports a folder that is missing or closed
        os.close(os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY))
    return path
