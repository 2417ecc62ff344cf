"""The state that all tasks of one job share, and the messages that its peers send each other.

Start reading at `local_peer`. `progress` has this peer's own state, `neighbours` what its
neighbours have reported, and `gate` decides what may leave the peer.

- To announce a round is to announce its message.
- Two peers' states are *compatible* if their models can be mixed (`TrainState.fits`).
"""
