"""The runs of training scripts: which one a script gets, and for whose script a run waits.

An *experiment* is all runs that one command trains: they have one config, and each has a name.
Each run is a version of the job, whose section [experiment] says which run it is. The *leader* is
the peer that has submitted the current job. Its script submits each new run from the *template*,
which is the job as the leader's owner wrote it (`daemon.job.training.templates`). The other peers'
scripts follow.
"""
