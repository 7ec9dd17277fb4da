"""The API of Shaken Fist under `/sf`, as a translation to fleet's services (docs/adr/0037)."""

from typing import Final

PREFIX: Final = "/sf"
