"""Tracks how much this peer's messages reveal about single records.

`ledger` counts and limits the ε of private jobs. `leak_meter` measures the leak with an attack.
"""
