"""Real frames between taps, in the network namespace of a `system_libvirt`."""

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from ipaddress import ip_address
from pathlib import Path

CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
TAP_WITHOUT_HEADER = 0x1002
UDP = 17
ICMPV6 = 58


def in_network_of(pid: int, action):
    """A namespace belongs to a thread, and passes to the programs that it starts."""

    def run():
        with Path(f"/proc/{pid}/ns/net").open() as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
        return action()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(run).result()


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


def open_tap(name: str, bridge: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITHOUT_HEADER))
    shell(f"ip link set {name} master {bridge} up")
    return tap


def ethernet(mac: str, kind: int, payload: bytes) -> bytes:
    return b"\xff" * 6 + bytes.fromhex(mac.replace(":", "")) + struct.pack("!H", kind) + payload


def arp(mac: str, sender_mac: str, source: str, kind: int = 0x0806) -> bytes:
    sender = bytes.fromhex(sender_mac.replace(":", "")) + socket.inet_aton(source)
    return ethernet(mac, kind, struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1) + sender + bytes(10))


def udp(mac: str, source: str, from_port: int = 4000, to_port: int = 4000) -> bytes:
    datagram = struct.pack("!HHHH", from_port, to_port, 8, 0)
    if ":" in source:
        return ipv6(mac, source, UDP, datagram)
    header = struct.pack("!BBHIBBH4s4s", 0x45, 0, 28, 0, 64, UDP, 0, socket.inet_aton(source), b"\xff" * 4)
    checksum = -sum(struct.unpack("!10H", header)) % 0xFFFF
    return ethernet(mac, 0x0800, header[:10] + struct.pack("!H", checksum) + header[12:] + datagram)


def icmpv6(mac: str, source: str, kind: int, *, behind_options: bool = False) -> bytes:
    message = bytes([kind]) + bytes(23)
    if behind_options:
        return ipv6(mac, source, 60, bytes([ICMPV6, 0, 1, 4, 0, 0, 0, 0]) + message)
    return ipv6(mac, source, ICMPV6, message)


def neighbour_advertisement(mac: str, source: str, target: str, *, behind_options: bool = False) -> bytes:
    message = bytes([136]) + bytes(7) + ip_address(target).packed
    if behind_options:
        return ipv6(mac, source, 60, bytes([ICMPV6, 0, 1, 4, 0, 0, 0, 0]) + message)
    return ipv6(mac, source, ICMPV6, message)


def ipv6(mac: str, source: str, protocol: int, payload: bytes) -> bytes:
    header = struct.pack("!IHBB", 6 << 28, len(payload), protocol, 255)
    return ethernet(mac, 0x86DD, header + ip_address(source).packed + ip_address("ff02::1").packed + payload)


def tagged(frame: bytes, kind: int, vlan: int = 20) -> bytes:
    return frame[:12] + struct.pack("!HH", kind, vlan) + frame[12:]
