"""Moving a guest to another node: migration and evacuation."""
