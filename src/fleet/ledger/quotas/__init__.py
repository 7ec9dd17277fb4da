"""The quotas of namespaces: their limits, their counters and their guard (docs/adr/0062)."""
