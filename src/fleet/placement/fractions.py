"""Exact comparison of columns of fractions.

Two different fractions with denominators below 2**b differ by more than 1 / 2**(2b). The integer part and 2b binary
places therefore make an exact sort key. They are packed into 64-bit words, nearly always one. Larger values use
Python integers, which is slow but exact.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, Self, TypeAlias

import numpy as np
from numpy.typing import NDArray

from fleet.placement.columns import Ints, Mask

LAST: Final = 2**62  # the sort key of unknown values
WORD_BITS: Final = 61
DIGITS_MAX: Final = 6  # with more digits (denominators above 2**46), Python integers are as fast
PRODUCT_MAX: Final = 2**60  # a few such products can be added within 64 bits

Words: TypeAlias = tuple[Ints, ...]  # sort keys, most significant first
Whole: TypeAlias = NDArray[Any]  # int64, or Python integers


@dataclass(frozen=True, slots=True)
class Fractions:
    """One fraction per node, valid only where `known` is true."""

    numerators: Whole
    denominators: Whole
    known: Mask

    @classmethod
    def of(cls, numerators: Whole, denominators: Whole, known: Mask) -> Self:
        """Return the fractions; a denominator of zero or less makes one unknown."""
        known = known & (denominators > 0)
        if known.all():
            return cls(numerators, denominators, known)
        return cls(np.where(known, numerators, 0), np.where(known, denominators, 1), known)

    def bands(self, parts: int) -> Ints:
        """Return how many whole `parts`-ths each fraction holds; LAST where it is unknown."""
        (numerators,) = widened(parts, self.numerators)
        return np.where(self.known, (numerators * parts // self.denominators).astype(np.int64), LAST)

    def shown(self) -> NDArray[np.float64]:
        """Return floats for display, -1 where unknown."""
        rounded = (self.numerators / self.denominators).astype(np.float64)
        return np.where(self.known, rounded, -1.0)


def widened(factor: int, *columns: Whole) -> tuple[Whole, ...]:
    """Convert the columns to Python integers if a product with `factor` could overflow."""
    largest = max(max(int(column.max(initial=0)), -int(column.min(initial=0))) for column in columns)
    if largest * factor < PRODUCT_MAX:
        return columns
    return tuple(column.astype(object) for column in columns)


def keys(*terms: Fractions, highest_first: bool = False) -> Words:
    """Return sort keys for the largest of each node's fractions, lowest first, or highest first; unknown ones last."""
    bits = max(int(term.denominators.max(initial=1)).bit_length() for term in terms)
    count = -(-2 * bits // (63 - bits)) if bits < 63 else DIGITS_MAX + 1
    huge = any(column.dtype == object for term in terms for column in (term.numerators, term.denominators))
    if huge or count > DIGITS_MAX:
        largest, *others = _ranks(terms, 2 * bits)
    else:
        width = -(-2 * bits // count)
        largest, *others = _packed([_digits(term, width, count) for term in terms], width)
    for other in others:
        above = largest[-1] >= other[-1]
        for one, two in zip(largest[-2::-1], other[-2::-1], strict=True):
            above = (one > two) | ((one == two) & above)
        largest = tuple(np.where(above, one, two) for one, two in zip(largest, other, strict=True))
    known = np.logical_and.reduce([term.known for term in terms])
    return tuple(np.where(known, -word if highest_first else word, LAST) for word in largest)


def _digits(term: Fractions, width: int, count: int) -> list[Ints]:
    """Return the whole part and `count` digits of `width` bits after the point, by long division."""
    dividend = term.numerators
    digits = [dividend // term.denominators]
    for _ in range(count):
        dividend = (dividend - digits[-1] * term.denominators) << width
        digits.append(dividend // term.denominators)
    return digits


def _packed(terms: list[list[Ints]], width: int) -> list[Words]:
    """Return the digits of each term joined into words, at the same places for all terms."""
    held = max(int(np.abs(digits[0]).max(initial=0)) for digits in terms).bit_length()
    words = [[digits[0]] for digits in terms]
    for place in range(1, len(terms[0])):
        joins = held + width <= WORD_BITS
        held = held + width if joins else width
        for term, digits in zip(words, terms, strict=True):
            if joins:
                term[-1] = (term[-1] << width) + digits[place]
            else:
                term.append(digits[place])
    return [tuple(term) for term in words]


def _ranks(terms: Sequence[Fractions], places: int) -> list[Words]:
    """Return each fraction's rank among all of them, computed with Python integers."""
    columns = [
        [(int(above) << places) // int(below) for above, below in zip(term.numerators, term.denominators, strict=True)]
        for term in terms
    ]
    rank = {value: at for at, value in enumerate(sorted({value for column in columns for value in column}))}
    return [(np.array([rank[value] for value in column], dtype=np.int64),) for column in columns]
