"""The leader's queue of experiments, which its daemon trains one after the other.

An *entry* is what `gossipd run` would have done: a command with its folder and flags (`entries`).
The daemon starts it in place of that launcher (`runner`). The script then finds and submits its
runs as always, so the other members know nothing about the queue.
"""
