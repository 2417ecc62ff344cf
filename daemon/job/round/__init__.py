"""One round of a run: local training, mixing, its result, and whether it counts."""
