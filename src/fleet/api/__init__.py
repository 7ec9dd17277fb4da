"""The HTTP API. It authenticates, validates and serializes; the product's rules are in `fleet.services`."""
