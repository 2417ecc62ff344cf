"""Exchanges models in an async job, in which no peer waits for another.

Start reading at `rounds`.
"""
