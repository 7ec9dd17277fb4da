"""One module per strategy: `load_aware.py` is `load-aware`. Modules that start with `_` hold shared code."""
