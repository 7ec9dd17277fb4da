"""Adding, growing, removing, moving and repairing a disk."""
