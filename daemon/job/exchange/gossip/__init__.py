"""Exchanges models with neighbours in a sync job, in which they wait for each other.

Start reading at `rounds`.
"""
