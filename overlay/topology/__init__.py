"""Graph mathematics: hash rings, mixing graphs, mixing weights, the spectral gap.

Start at `mixing_graph`, which maps the graphs of the other modules to real peers.

Terms:
- a *position* is a peer's number in a graph, 0 to n − 1. Its vector is the model that it mixes;
- a *row* holds one peer's partners in one round, with their weights;
- a *schedule* has the rows of all positions for each round of a period;
- where a graph gives no weights, the *job's rule* (Metropolis or uniform) computes them from the
  degrees;
- the *disagreement* is the vectors' difference from their mean.
"""
