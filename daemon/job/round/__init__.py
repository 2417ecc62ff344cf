"""Runs one round, and keeps the round's number, the checkpoints and the watch for stalls.

Start reading at `rounds`.

A round *counts* if it advances the round's number. A peer that is *cut off* from its partners
repeats the round instead (`RoundCounter.counts` has the exceptions). A round *rests* if it only
mixes, without steps, as when the privacy budget is used up.
"""
