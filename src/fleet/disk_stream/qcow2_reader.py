"""Reads the clusters of a qcow2 file through ranged reads, with fixed memory.

A tenant can import any file, so no field decides how much is allocated, and no other file is ever opened.
QEMU's `docs/interop/qcow2.txt` describes the format.
"""

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import zstandard

from fleet.disk_stream import increment_mark
from fleet.disk_stream.stored_file import GAP_BYTES_MAX, DamagedDisk
from fleet.disk_stream.sums import WINDOW_BYTES_MAX

_HEADER: Final = struct.Struct(">4sIQ4xIQIIQ24xQ24xB")  # only the fields that say where the data is
_SECTOR_BYTES: Final = 512
_L1_ENTRIES_MAX: Final = 4 * 2**20  # QEMU's own limit
_L1_PAGE_ENTRIES: Final = 4096
_CLUSTERS_PER_RANGE_MAX: Final = 8192  # entries can overlap, so their bytes do not bound their number

_DIRTY_FEATURE: Final = 1  # only the refcounts may be outdated
_COMPRESSION_FEATURE: Final = 1 << 3
_SUBCLUSTERS_FEATURE: Final = 1 << 4
_ZSTD: Final = 1

_OFFSET_MASK: Final = (1 << 56) - _SECTOR_BYTES
_READS_AS_ZEROS: Final = 1
_COMPRESSED: Final = 1 << 62
_SUBCLUSTERS: Final = 32
_ALL_SUBCLUSTERS: Final = (1 << _SUBCLUSTERS) - 1


class Cluster(NamedTuple):
    """Where the data of a cluster lies in the file."""

    number: int  # in the disk
    start: int
    end: int
    is_compressed: bool
    subclusters: int = _ALL_SUBCLUSTERS  # a bitmap of the parts that have data


class Qcow2Reader:
    """Its methods raise DamagedDisk."""

    def __init__(self, read: Callable[[int, int], bytes], *, is_in_chain: bool = False) -> None:
        """`read` takes an offset and a count, and returns fewer bytes only at the end of the file."""
        self._read = read
        fields = _HEADER.unpack(self._read_exactly(0, _HEADER.size))
        magic, version, backing, cluster_bits, disk_bytes, encryption, l1_entries, l1_offset, *of_version_3 = fields
        features, compression = of_version_3 if version == 3 else (0, 0)
        if magic != b"QFI\xfb" or version not in {2, 3} or not 9 <= cluster_bits <= 21:
            raise DamagedDisk("a file has no valid qcow2 header")
        needs_other_file = bool(backing)  # stored(0.5.0): its increments have no mark
        if needs_other_file and is_in_chain:
            needs_other_file = not increment_mark.is_marked(self._read_exactly(0, increment_mark.MARKED_BYTES))
        unknown_features = features & ~(_DIRTY_FEATURE | _COMPRESSION_FEATURE | _SUBCLUSTERS_FEATURE)
        if needs_other_file or encryption or unknown_features:
            raise DamagedDisk("a file is encrypted, is marked as corrupt, or needs another file")

        self.disk_bytes: int = disk_bytes
        self.cluster_bytes: int = 1 << cluster_bits
        self._has_subclusters = bool(features & _SUBCLUSTERS_FEATURE)
        self.clusters_per_table = self.cluster_bytes // (16 if self._has_subclusters else 8)
        self.table_count = -(-self.disk_bytes // (self.cluster_bytes * self.clusters_per_table))
        if not self.table_count <= l1_entries <= _L1_ENTRIES_MAX:
            raise DamagedDisk("the L1 table of a file does not fit its disk")
        self._compressed_offset_bits: int = 62 - (cluster_bits - 8)
        self._l1_offset = l1_offset
        self._l1_page_number = -1
        self._l1_page: Sequence[int] = ()
        self._zstd = None
        if features & _COMPRESSION_FEATURE and compression == _ZSTD:
            self._zstd = zstandard.ZstdDecompressor(max_window_size=WINDOW_BYTES_MAX)

    def table(self, number: int) -> Sequence[int]:
        """Return the words of an L2 table, or none if the file has nothing in that part of the disk."""
        offset = self.table_offset(number)
        return self._read_words(offset, self.cluster_bytes // 8) if offset else ()

    def table_offset(self, number: int) -> int:
        """0: the file has no such table."""
        if number >= self.table_count:
            return 0
        page_number, position = divmod(number, _L1_PAGE_ENTRIES)
        if page_number != self._l1_page_number:
            first = page_number * _L1_PAGE_ENTRIES
            self._l1_page = self._read_words(
                self._l1_offset + first * 8, min(_L1_PAGE_ENTRIES, self.table_count - first)
            )
            self._l1_page_number = page_number
        return self._l1_page[position] & _OFFSET_MASK

    def clusters_in(self, table_number: int) -> Iterator[Cluster]:
        """Yield the clusters of an L2 table that have data."""
        words = self.table(table_number)
        first = table_number * self.clusters_per_table
        descriptors = words[::2] if self._has_subclusters else words
        for position, descriptor in enumerate(descriptors):
            if not descriptor or (first + position) * self.cluster_bytes >= self.disk_bytes:
                continue
            subclusters = words[2 * position + 1] & _ALL_SUBCLUSTERS if self._has_subclusters else _ALL_SUBCLUSTERS
            cluster = self.locate(first + position, descriptor, subclusters)
            if cluster is not None:
                yield cluster

    def locate(self, number: int, descriptor: int, subclusters: int = _ALL_SUBCLUSTERS) -> Cluster | None:
        """Decode an entry of an L2 table. None: the cluster has no data."""
        if descriptor & _COMPRESSED:
            further_sectors, start = divmod(descriptor % _COMPRESSED, 1 << self._compressed_offset_bits)
            end = (start // _SECTOR_BYTES + 1 + further_sectors) * _SECTOR_BYTES
            return Cluster(number, start, end, is_compressed=True)
        start = descriptor & _OFFSET_MASK
        if descriptor & _READS_AS_ZEROS or not start or not subclusters:
            return None
        used_bytes = subclusters.bit_length() * self.cluster_bytes // _SUBCLUSTERS
        used_bytes = min(used_bytes, max(0, self.disk_bytes - number * self.cluster_bytes))
        return Cluster(number=number, start=start, end=start + used_bytes, is_compressed=False, subclusters=subclusters)

    def contents(self, clusters: Iterable[Cluster], range_bytes: int) -> Iterator[tuple[int, bytes]]:
        """Yield each cluster's number and content. Neighbours in the file share a read of up to `range_bytes`."""
        for neighbours in _grouped(clusters, range_bytes):
            start = neighbours[0].start
            stored = memoryview(self._read(start, max(cluster.end for cluster in neighbours) - start))
            for cluster in neighbours:
                yield cluster.number, self._decoded(cluster, stored[cluster.start - start : cluster.end - start])
            del stored  # or it would stay during the next read

    def _decoded(self, cluster: Cluster, stored: memoryview) -> bytes:
        if cluster.is_compressed:  # the file may end inside its last sector
            content = self._unpacked(stored)
            if len(content) != self.cluster_bytes:
                raise DamagedDisk(f"the data at byte {cluster.number * self.cluster_bytes} cannot be unpacked")
            return content
        if len(stored) != cluster.end - cluster.start:
            raise DamagedDisk(f"the data at byte {cluster.number * self.cluster_bytes} lies beyond the end of its file")
        content = bytes(stored).ljust(self.cluster_bytes, b"\0")
        if cluster.subclusters == _ALL_SUBCLUSTERS:
            return content
        part_bytes = self.cluster_bytes // _SUBCLUSTERS
        return b"".join(
            content[part * part_bytes : (part + 1) * part_bytes]
            if cluster.subclusters >> part & 1
            else bytes(part_bytes)
            for part in range(_SUBCLUSTERS)
        )

    def _unpacked(self, packed: memoryview) -> bytes:
        """Return no bytes for damaged data. The start of the next cluster may follow it."""
        try:
            if self._zstd is None:
                return zlib.decompressobj(-zlib.MAX_WBITS).decompress(packed, self.cluster_bytes)
            if zstandard.frame_content_size(packed) == self.cluster_bytes:  # this call allocates what the frame claims
                return self._zstd.decompress(packed)
            return self._zstd.stream_reader(packed, read_across_frames=True).read(self.cluster_bytes)
        except (zlib.error, zstandard.ZstdError):
            return b""

    def _read_words(self, offset: int, count: int) -> Sequence[int]:
        return struct.unpack(f">{count}Q", self._read_exactly(offset, count * 8))

    def _read_exactly(self, offset: int, count: int) -> bytes:
        content = self._read(offset, count)
        if len(content) != count:
            raise DamagedDisk("a table lies beyond the end of its file")
        return content


def _grouped(clusters: Iterable[Cluster], range_bytes: int) -> Iterator[list[Cluster]]:
    group: list[Cluster] = []
    for cluster in clusters:
        if group:
            is_near = group[0].start <= cluster.start <= group[-1].end + GAP_BYTES_MAX
            has_room = cluster.end - group[0].start <= range_bytes and len(group) < _CLUSTERS_PER_RANGE_MAX
            if not (is_near and has_room):
                yield group
                group = []
        group.append(cluster)
    if group:
        yield group
