"""binpack: least free capacity first, then by name, so that other nodes stay empty. It uses the score of `spread`."""

from fleet.placement.strategies._score import by_score

STRATEGY = by_score(highest_first=False)
