"""Registered nodes, their samples and GPUs, and the reads that build a cluster view."""
