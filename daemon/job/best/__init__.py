"""Lets the owners of training scripts choose one best model together (`attach(best=…)`).

Start reading at `ballots`, which has the rules without I/O. `joint_choice` follows them in a run,
`own_ballot` decides what this peer shows, and `candidate_files` transfers the models. A script
without that argument, and a built-in job, chooses alone (`daemon.job.monitors.best_model`).
`daemon.job.training.earlier_best` keeps either choice when the job changes during a run.

A *voter* is a member whose script has the argument. A *candidate* is the joint model of a round in
which the voters evaluate, or the final model. Each voter publishes its scores in a notice, its
*ballot*. The *verdict* is the choice at the run's end.
"""
