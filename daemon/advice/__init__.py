"""Writes the texts that tell a peer's user how the training goes, what is wrong, and what to do
about it.
"""
