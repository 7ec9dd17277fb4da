"""Finding instances: by name, state, tag or rule."""
