"""Runs one round, and keeps the round's number, the checkpoints and the watch for stalls.

Start reading at `rounds`.

`RoundCounter.counts` decides whether a round counts, with exceptions for a peer that is cut off. A
round rests, for example, when the privacy budget is used up.
"""
