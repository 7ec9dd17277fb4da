"""One module per daemon, installed as `sf-<name>` (docs/adr/0001-packaging.md)."""
