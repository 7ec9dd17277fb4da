"""Storage pools, and what happens to the disks in them."""
