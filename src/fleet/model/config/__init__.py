"""The settings of the cluster and of one machine."""
