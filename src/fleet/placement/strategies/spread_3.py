"""spread-3: lowest projected use first, then by name, so that nodes are evenly used.

The larger of projected memory use and projected disk use counts, and is the weight. CPU does not count.

A sleepy request goes to the node with the highest (sleepy memory + request) / memory limit, then to the fuller one,
so that sleepy nodes fill one at a time. That fraction is then the weight. The 3 in the name has no meaning.
"""

from fleet.placement.strategies._projected import by_projected_use

STRATEGY = by_projected_use(highest_first=False)
