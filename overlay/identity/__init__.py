"""The ids of peers, and the keys and certificates with which a peer proves its id.

Start at `ids`, and then read `certificates`.
"""
