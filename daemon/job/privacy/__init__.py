"""Tracks how much this peer's messages reveal about single records."""
