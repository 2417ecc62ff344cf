"""Runs a peer's rounds and its merge without secure aggregation, and chooses each round's way.

Start reading at `peer`.
"""
