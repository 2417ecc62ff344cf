"""Everything that exists once for each job at a peer.

Nothing here knows the node, its API or other jobs. Start reading at `local_job`, and then at
`round.rounds`.

The *supervisor* (`training.supervisor`) starts and restarts the learner. A neighbour *greets* this
peer with its first `TrainState` on a link.
"""
