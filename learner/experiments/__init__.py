"""The command `gossipd lab`: experiment files, their stored results, and loss landscapes.

Start reading at `commands.unattended`, which computes what an experiment file asks for with
`learner.lab`, and writes it to the results store (`store`). `landscape` analyses the stored models,
and `report` draws the results. `live` draws the landscape of a real network.

A run is one simulation: its `Spec` has its settings, and its `Outcome` has its results. Further
terms:
- a run's *key* is a hash of its settings, and of its data or its script;
- a *snapshot* has all peers' models at three *stages* of one round: at its `start`, after the
  `local` steps, and `mixed`. Each stage is float32 [peers, d], with one flat vector in each row;
- a *landscape* is the loss on a grid in a plane of weights. The store calls it a *surface*;
- the *barrier* of two models is how far the loss rises on the straight line between them;
- *measures* are statistics of each peer's model and data, such as its sharpness. Like their
  sources, they call a peer a *client*.
"""
