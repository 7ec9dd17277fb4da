"""The disks of snapshots as streams: their blocks, sums and files. It imports nothing of fleet."""
