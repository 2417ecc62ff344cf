"""What a training script's `Peer` uses inside. Its counterpart in the learner is `learner.script`.

`protocol`, `connection`, `segments` and `handover` take turns with the learner. `weights`,
`tensors` and `arrays` turn a model into one vector. The other modules follow what the script does
by itself: its processes, optimizers, losses, evaluations and frozen layers.
"""
