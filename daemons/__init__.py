"""One module per daemon, installed as `sf-<name>` (docs/adr/0001)."""

import gc
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

GC_THRESHOLD = 20_000  # the objects of a batch are freed before a collection visits them

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # its threads are unused and do not survive a fork
os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "1")  # the search for them reads the metadata of every package


@contextmanager
def hidden(module: str) -> Iterator[None]:
    """Make the import of `module` fail meanwhile, for a library that loads it if it can but works without it."""
    if module in sys.modules:
        yield
        return
    sys.modules[module] = None  # type: ignore[assignment]  # Python's mark for a missing module
    try:
        yield
    finally:
        del sys.modules[module]


def end_imports() -> None:
    """Turn the garbage collector on again. The imported modules stay until the end, so it need not scan them."""
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    gc.enable()


gc.disable()  # until `end_imports`
# structlog imports rich if it can. That takes 0.1 s, for tracebacks that would log local variables such as secrets.
with hidden("rich"):
    import fleet.services.base.daemon  # noqa: F401
