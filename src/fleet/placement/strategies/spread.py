"""spread: most free capacity first, then by name.

The score is `free_cpus * 10000 + free_ram_mb`, from the ledger (limit - used) before the placement. A node with
1 free vCPU and 40,000 MiB (50,000) therefore precedes one with 3 vCPUs and 8,000 MiB (38,000). `headroom_cpus` and
`headroom_ram` show what the placement would leave. The weight is the score.
"""

from fleet.placement.strategies._score import by_score

STRATEGY = by_score(highest_first=True)
