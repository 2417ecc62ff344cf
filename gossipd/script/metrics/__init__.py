"""Collects a script's losses and metrics.

`losses` has those of the steps, and `evaluations` those of the script's function `evaluate`,
which runs in `evaluation_mode`. `record_count` estimates how many records are behind an accuracy.
`late_reports` sends metrics after the run, and `comparison` evaluates for `gossipctl compare`.
`best_model` is the script's part in the owners' choice of one model.
"""
