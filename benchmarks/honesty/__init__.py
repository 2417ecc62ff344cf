"""Whether the figures of `gossipctl compare` are true: `python -m benchmarks.honesty`."""
