"""Runs the machine of the sliced exchange (`learner.slices`), which keeps one joint model.

Start reading at `exchange`. `driver` gives the machine its events at any time, `work` lets the
learner carry out its work within a turn, and `transfers` moves its blobs.
"""
