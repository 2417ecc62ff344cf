"""Runs the merge after a run's last round, which gives all peers the same model.

Start reading at `merge`. `exchange` transfers the models, and `one_model` checks the result.

The merge runs in *steps*. In each, a peer exchanges its model, or one fragment of it, with the
partners that a graph assigns. A *sketch* is a few numbers that are computed from a model. Unlike a
digest, it also shows that two models are equal apart from rounding.
"""
