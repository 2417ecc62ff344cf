"""The overlay's state machine for membership and links. It does no I/O.

It takes *events* (a message has arrived, a timer has fired) and returns *effects* (send, dial).
"""
