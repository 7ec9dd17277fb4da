"""What all operations share: the dispatch, the attempt and its safeguards."""
