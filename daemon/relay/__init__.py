"""Implements `gossipd relay`. A *relay* is a member of a network that only forwards the connections
of members that cannot reach each other. It trains nothing, and has no control API.
"""
