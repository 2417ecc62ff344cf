"""The state that all tasks of one job share, and the messages that its peers send each other.

Start reading at `local_peer`. `progress` has this peer's own state, `neighbours` what its
neighbours have reported, and `gate` decides what may leave the peer.

- A peer *announces* a round: it tells its neighbours that its message of that round can be fetched.
- Two peers' states *fit* if their models can be mixed.
- An *order* is the leader's notice that commands all peers, for example to pause.
"""
