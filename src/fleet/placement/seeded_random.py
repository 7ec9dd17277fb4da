"""Reproducible randomness: SplitMix64 over the decision's seed and the node's name.

A draw must not depend on node order, library version or machine. The generator and the logarithm therefore use only
integer arithmetic and the four operations whose rounding IEEE 754 defines.
"""

from hashlib import blake2b
from typing import Final

import numpy as np
from numpy.typing import NDArray

from fleet.placement.columns import Floats, Indexes, Ints

SEED_MAX: Final = 2**63 - 1

_GAMMA = np.uint64(0x9E3779B97F4A7C15)
_MIX_1 = np.uint64(0xBF58476D1CE4E5B9)
_MIX_2 = np.uint64(0x94D049BB133111EB)
_LN_2: Final = 0.6931471805599453
_SQRT_HALF: Final = 0.7071067811865476
# 2 * atanh(s) = 2 * (s + s^3/3 + s^5/5 + …); |s| <= 0.1716, so that ten terms reach the last place of a double.
_ATANH: Final = tuple(2.0 / odd for odd in range(19, 0, -2))


def name_hash(name: str) -> int:
    return int.from_bytes(blake2b(name.encode(), digest_size=8).digest(), "little")


def uniforms(seed: int, hashes: NDArray[np.uint64]) -> Floats:
    """Return one draw in (0, 1] for each name hash."""
    z = (hashes ^ np.uint64(seed)) + _GAMMA
    z = (z ^ (z >> np.uint64(30))) * _MIX_1
    z = (z ^ (z >> np.uint64(27))) * _MIX_2
    z ^= z >> np.uint64(31)
    return ((z >> np.uint64(11)).astype(np.float64) + 1.0) * 2.0**-53


def natural_log(values: Floats) -> Floats:
    """Return the natural logarithm of positive values, bit for bit the same on every machine."""
    mantissa, exponent = np.frexp(values)
    low = mantissa < _SQRT_HALF
    mantissa = np.where(low, mantissa * 2.0, mantissa)
    s = (mantissa - 1.0) / (mantissa + 1.0)
    square = s * s
    series = np.full_like(s, _ATANH[0])
    for factor in _ATANH[1:]:
        series *= square
        series += factor
    series *= s
    series += np.where(low, exponent - 1, exponent) * _LN_2
    return series


def shuffle_keys(seed: int, hashes: NDArray[np.uint64], weights: Floats) -> Floats:
    """Return keys whose ascending order is a weighted shuffle without replacement.

    `random^(1/w)` descending is `-log(random)/w` ascending: a node's chance to come first is its share of the weights.
    """
    return natural_log(uniforms(seed, hashes)) / -weights


def shuffle(seed: int, hashes: NDArray[np.uint64], weights: Floats, name_rank: Ints) -> Indexes:
    """Return the indexes in the order of `shuffle_keys`; the name breaks ties."""
    # NumPy's logarithm is faster, but its last bits depend on the machine. They matter only if two keys are close.
    keys = np.log(uniforms(seed, hashes)) / -weights
    best = np.argsort(keys)
    keys = keys[best]
    if np.count_nonzero(keys[1:] <= keys[:-1] * (1 + 1e-12)):
        return np.lexsort((name_rank, shuffle_keys(seed, hashes, weights)))
    return best
