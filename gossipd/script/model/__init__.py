"""A script's model as one flat vector, and what must be equal in it at all peers."""
