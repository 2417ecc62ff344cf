"""Mixes whole messages with those of neighbours.

Start reading at `plain`.
"""
