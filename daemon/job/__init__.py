"""Everything that exists once for each job at a peer. Nothing here knows the node, its API or other
jobs. Start reading at `local_job`, and then at `round.rounds`.

A *job* is the settings that all peers train with. It is *posted* once it has been submitted and
signed, and each submission starts a new *run*. A peer's *owner* is the person that operates it.

Neighbours send each other small *notes*, and fetch large *blobs*, such as models. A *notice* is a
signed note that reaches all members. A round's *message* is the model or update that a peer sends,
and its *partners* are the neighbours whose messages it mixes. A *donor* gives its model to a peer
that joins.

`local` is always the `LocalPeer`: the state that the tasks of one job share.
"""
