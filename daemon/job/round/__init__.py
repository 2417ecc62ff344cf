"""Runs one *round* of training: local steps on this peer's data, and then averaging (*mixing*) with
other peers. It also builds the round's result, and decides whether the round counts.
"""
