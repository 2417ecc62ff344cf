"""Runs one round, and keeps the round's number, the checkpoints and the watch for stalls.

Start reading at `rounds`.
"""
