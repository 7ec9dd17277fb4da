"""Back-tests: how the cluster's past requests would have fared with other settings or nodes."""
