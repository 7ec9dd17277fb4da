"""Finding and purging disks that were set aside, and files without an owner."""
