"""The learner's side of a training script, which takes the local steps in its own process.

The script's side is `gossipd.script`. Start reading at `trainer`, which gives the script its turns.
`attachment` admits scripts, which come and go during a run, and `server` has their connection.

The *shared model* `x` is the weights in a segment that both processes map: one flat vector, float32
[1, d]. A model *grows* when a script trains more layers than before. The script reports each turn
in the message `done`. The guard *holds back* a turn by discarding it, so that its round has no
steps. The job's *delay* (`training.delay`) is a fixed overlap.
"""
