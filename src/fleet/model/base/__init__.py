"""Units, times, ids and encodings, which belong to no subject."""
