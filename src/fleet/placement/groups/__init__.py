"""Places equal instances that are admitted together or not at all (docs/adr/0063)."""
