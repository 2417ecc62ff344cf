"""Manages the network's *job* (the settings with which all peers train): which job is the current
one, who may submit one, and how it spreads to all members.
"""
