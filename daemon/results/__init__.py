"""Gives the control API the results of training: stored runs, their models and their histories.

Start reading at `stored_runs`. A run's *history* says who took part and what happened. Its
`Outcome` is stored when it has finished.
"""
