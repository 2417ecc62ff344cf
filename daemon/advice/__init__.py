"""The texts that tell an owner how the training goes, what is wrong, and what to do about it.

Start reading at `doctor`, which runs all checks, and at `headline`, which chooses the *headline*:
the sentence with which a job's status begins. `consent_summary` and `consent` have what an owner
reads before an approval.

`job.local.progress` has the state of a job's training, and
`progress.leader_name` is the leader's name, or '' if this peer is the leader. A member entry has
`learner` set if that member trains. `daemon.job.monitors.collapse` says what a collapse is.
"""
