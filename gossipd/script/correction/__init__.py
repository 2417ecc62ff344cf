"""A script's part of the algorithm `scaffold`."""
