"""Benchmarks. Each result is shown beside baselines from the same run."""
