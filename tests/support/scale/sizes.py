"""`./dev soak` runs some tests with more rounds than `./dev test`."""

import os

SOAK = bool(os.environ.get("FLEET_TEST_SOAK"))


def sized(suite, *, soak):
    return soak if SOAK else suite
