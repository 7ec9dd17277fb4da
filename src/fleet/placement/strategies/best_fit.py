"""best-fit: highest projected use first, then by name, so that whole nodes stay free for large requests.

Projected use, weights and the packing of sleepy requests are those of `spread-3`.
"""

from fleet.placement.strategies._projected import by_projected_use

STRATEGY = by_projected_use(highest_first=True)
