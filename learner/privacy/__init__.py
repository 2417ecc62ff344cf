"""Differential privacy: the budget, secret random numbers, and a measurement of what leaks.

Start reading at `budget`. The steps of DP-SGD are in `learner.training.private_gradients`.

*Noise* means the noise multiplier: a standard deviation relative to the clipping norm. The *rate*
is the probability that a record is in a step's batch.
"""
