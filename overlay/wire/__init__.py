"""Defines the messages between two peers, and how they are encoded as bytes.

Start at `messages`. A message and each struct inside it derive from `codec.Packed`. Their
`__post_init__` also runs when a message is decoded, so it checks the form of untrusted input.
`overlay.membership.verification` checks the signatures.
"""
