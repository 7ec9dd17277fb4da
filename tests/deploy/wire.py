"""A program that shows whether a migration is encrypted."""

CAPTURING = "/run/capturing"
# Counts the bytes on the interface in its argument, and the packets that show a guest's memory or definition, until
# CAPTURING is removed.
CAPTURE = f"""
import contextlib, pathlib, socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
wire.bind((sys.argv[1], 3))
wire.settimeout(0.2)
flag = pathlib.Path("{CAPTURING}")
flag.touch()
size = readable = 0
while flag.exists():
    with contextlib.suppress(TimeoutError):
        packet = wire.recv(1 << 17)
        size += len(packet)
        readable += bytes(256) in packet or b"<domain " in packet
print(size, readable)
"""
