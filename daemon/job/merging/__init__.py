"""Implements the *merge*: the averaging after a job's last training round, which gives all peers
the same model.
"""
