"""The reconciler's loop and leadership, and setting the cluster's configuration."""
