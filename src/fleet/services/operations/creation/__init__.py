"""New instances: single creates, batches, groups, forks, and the wait for capacity."""
