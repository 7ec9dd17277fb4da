"""The off-site copy of the snapshots, the images and the ledger, in a repository of restic."""
