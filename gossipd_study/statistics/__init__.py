"""Computes a study's statistics and its model's evaluation, while all records stay at their sites.

Every site runs the same code on its own records, and the sites exchange only totals: sums of
vectors over all sites. Start with `computation`, which explains how. `analysis` runs Table 1, the
regression and the survival curves, `evaluation` judges the model, and
`gossipd_study.learner_commands` connects both to the daemon.

Sites of different releases compute together, so the order and layout of the totals must not change.
The totals with which the sites check their parts (`disclosure`) exist only if all sites know them.
"""
