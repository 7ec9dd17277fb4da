"""One module per daemon, installed as `sf-<name>` (docs/adr/0001)."""

import gc
import os
import sys

# Fewer collections shorten the imports, and the objects of a batch are freed before a collection visits them.
gc.set_threshold(20_000)
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # its threads are unused and do not survive a fork
os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "1")  # the search for them reads the metadata of every package

# structlog imports rich if it can. That takes 0.1 s, for tracebacks that would log local variables such as secrets.
if "rich" not in sys.modules:
    sys.modules["rich"] = None  # type: ignore[assignment]  # makes the import fail
    import structlog  # noqa: F401

    del sys.modules["rich"]
