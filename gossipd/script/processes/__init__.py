"""A script's processes: how they act as one peer, and how they end."""
