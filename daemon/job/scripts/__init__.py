"""The runs of scripts: which one a script gets, for whose script it waits, and who trained it.

Start reading at `finding`. The leader's script submits each new run from the template
(`daemon.job.training.templates`), and the other peers' scripts *follow*.

- An experiment's *number* is that of the version that began it; 0 means no experiment. Each of its
  runs has a name. The job's section [experiment] (`Experiment`) has the number, config and name.
- A run has several versions if it was interrupted and submitted again. `posted.run` is the id of a
  version, and `experiment.run` the name of a run.
- A run's `Outcome` (`daemon.job.state.run_table`) says how it has ended at this peer.
- *Scores* are the evaluation metrics of a run's final model.
"""
