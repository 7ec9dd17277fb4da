"""The viewers of `screen_flood.py`. They have a process of their own, so that they take no turns with the worker.

It reads a line of JSON, prints a line when all screens are open, and prints the received bytes when its input ends.
"""

import json
import sys
import threading
from contextlib import suppress

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect


def main() -> None:
    def read(websocket: ClientConnection) -> None:
        with suppress(ConnectionClosed):
            while True:
                sizes.append(len(websocket.recv()))

    order = json.loads(sys.stdin.readline())
    sizes: list[int] = []
    options = {"proxy": None, "compression": None, "max_queue": 1, "ping_interval": None, "legacy": True}
    websockets = [connect(url, additional_headers=order["headers"], **options) for url in order["urls"]]
    for websocket in websockets[::2]:  # the others stall
        threading.Thread(target=read, args=(websocket,), daemon=True).start()
    print("open", flush=True)
    sys.stdin.read()
    print(sum(sizes), flush=True)


if __name__ == "__main__":
    main()
