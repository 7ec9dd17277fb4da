import io
import random

import pytest
import zstandard
from blake3 import blake3

from fleet.disk_stream.sums import BLOCK_BYTES, SUM_BYTES, ZERO_SUM, BadSums, SumsReader, SumsWriter, sum_of


def stored(sums: bytes) -> bytes:
    file = io.BytesIO()
    writer = SumsWriter(file.write)
    writer.write(sums)
    writer.finish()
    return file.getvalue()


def test_a_sum_is_the_start_of_blake3_of_the_padded_block():
    assert sum_of(memoryview(b"abc")) == blake3(b"abc".ljust(BLOCK_BYTES, b"\0")).digest()[:SUM_BYTES]


def test_only_zeros_have_the_zero_sum():
    assert sum_of(bytes(BLOCK_BYTES)) == sum_of(memoryview(bytes(512))) == ZERO_SUM
    assert sum_of(bytes(BLOCK_BYTES - 1) + b"\1") != ZERO_SUM


def test_sums_are_read_in_any_portions():
    sums = random.Random(1).randbytes(20_000 * SUM_BYTES)
    reader = SumsReader(io.BytesIO(stored(sums)))
    assert reader.read(1) == sums[:SUM_BYTES]
    assert reader.read(30_000) == sums[SUM_BYTES:]
    assert reader.read(1) == b""


def test_a_changed_byte_is_noticed():
    file = bytearray(stored(random.Random(1).randbytes(100 * SUM_BYTES)))
    file[100] ^= 1
    with pytest.raises(BadSums):
        SumsReader(io.BytesIO(file)).read(101)


def test_half_a_sum_is_refused():
    with pytest.raises(BadSums):
        SumsReader(io.BytesIO(zstandard.compress(bytes(24)))).read(2)
