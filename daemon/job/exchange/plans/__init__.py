"""Chooses each turn of a sync job with a plan, and the way in which it is exchanged.

Start reading at `planner`, which decides without I/O. `exchange` carries that out.
"""
