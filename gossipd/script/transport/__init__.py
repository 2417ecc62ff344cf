"""The connection between a script and its learner. `gossipd.script.protocol` lists its messages.

`handshake` has the first two messages, and `requests` the learner's later ones. `segments` maps the
shared memory. `connection` keeps the script's current attachment.
"""
