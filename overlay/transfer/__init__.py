"""Transfers models between two neighbours. The receiver requests them, and gets them in chunks."""
