"""Tab completion. Each Tab press starts a process, so these modules import little."""
