"""Gets the pretrained model that a training job builds on (its *base*) to this peer, and serves it
to neighbours.
"""
