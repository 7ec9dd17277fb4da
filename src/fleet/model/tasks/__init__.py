"""Work that moves many instances, such as a drain or a maintenance."""
