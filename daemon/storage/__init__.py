"""Stores the state that survives a restart of the daemon: its database, the member table and the
results of training rounds. It also locks the data directory.
"""
