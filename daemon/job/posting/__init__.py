"""The network's job: the current one, who may submit it, and how it spreads."""
