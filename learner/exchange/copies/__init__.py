"""Sends neighbours only compressed changes, which they add to their copies of this peer's model."""
