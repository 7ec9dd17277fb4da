"""Where the program `fleet` starts. It imports the commands only if it needs them."""

import gc
import os

# New objects until a collection. A command's imports make fewer, and leave little garbage.
GC_THRESHOLD = 100_000


def main() -> None:
    gc.set_threshold(GC_THRESHOLD)
    try:
        if not _complete_for_bash():
            from fleet.cli import app

            app.main()
    finally:
        gc.freeze()  # The interpreter's exit would scan all modules several times.


def _complete_for_bash() -> bool:
    if os.environ.get("_FLEET_COMPLETE") != "complete_bash":
        return False
    from fleet.cli.completion import bash_completion

    return bash_completion.answer(os.environ)
