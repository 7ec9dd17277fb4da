"""The relay's pauses, with stand-ins for both ends. `tests/e2e/instances/test_screen.py` has real ones."""

from unittest.mock import AsyncMock, Mock

import anyio

from fleet.api.console_relay import ConsoleRelay, ScreenPauses
from fleet.queue.console import Ending


def test_each_frame_of_a_viewer_counts_against_the_rate_of_its_namespace():
    websocket = AsyncMock()
    websocket.receive.side_effect = [
        {"type": "websocket.receive", "bytes": bytes(150)},
        {"type": "websocket.disconnect", "code": 1000},
    ]
    channel = Mock(room_bytes=100, receive=lambda _seconds: None)
    after_input = Mock(return_value=0.0)
    relay = ConsoleRelay(websocket, channel, lambda: True, ScreenPauses(after_input, after_output=Mock()))

    assert anyio.run(relay.run, None) is Ending.DETACHED

    assert [call.args for call in after_input.call_args_list] == [(100,), (50,)]
