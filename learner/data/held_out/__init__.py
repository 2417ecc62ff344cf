"""Which records are held out: their digests and groups, the split, and what a run remembers."""
