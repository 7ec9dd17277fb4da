"""One module per resource, with its request models, response models and routes."""
