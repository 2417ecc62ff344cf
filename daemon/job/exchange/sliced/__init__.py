"""Runs the machine of the sliced exchange (`learner.slices`), which keeps one joint model.

Start reading at `turns`.
"""
