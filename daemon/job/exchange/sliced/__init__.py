"""Drives the sliced exchange (`learner.slices`) in a daemon.

Start reading at `turns`, which carries out the machine's work within a round. `driver` gives the
machine its events at any time, and `transfers` moves its blobs.

The machine names a member by the beginning of its id, because each result lists all contributors.
"""
