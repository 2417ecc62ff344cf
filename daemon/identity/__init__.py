"""This daemon's keys and certificates: joining a network, inviting others, and renewal.

Start reading at `credentials`, and then at `joining`.
"""
