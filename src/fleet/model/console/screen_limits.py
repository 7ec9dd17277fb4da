"""The limits of a screen and a screenshot, which both the node and the control plane apply."""

from typing import Final

SCREENSHOT_SECONDS: Final = 8
OPEN_SCREEN_SECONDS: Final = 10
SCREENSHOT_BYTES_MAX: Final = 16 * 1024**2
PNG_SIGNATURE: Final = b"\x89PNG\r\n\x1a\n"
PNG_END: Final = b"IEND\xaeB`\x82"
