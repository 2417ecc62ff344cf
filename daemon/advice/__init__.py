"""The texts that tell an owner how the training goes, what is wrong, and what to do about it.

Start reading at `doctor`, which runs all checks, and at `headline`, which chooses the *headline*:
the sentence with which a job's status begins. `consent_summary` and `consent` have what an owner
reads before an approval.

Many functions return None, or an empty text, if they have nothing to report.

`job.local.progress` has the state of a job's training:
- `leader_name` is '' if this peer is the leader;
- `results.merged` is None until the merge begins;
- `standing` compares the model with the constant answer. It is 'ahead', 'unclear', 'behind', 'not
  yet' (too early to judge), or '' (not compared). `shortfall` is the message if the model should be
  ahead by now, and is not;
- `health.worse` is the message if the model has got worse during the run.

Only an added job has a `job.id`. A member entry has `learner` set if that member trains.
`daemon.job.monitors.collapse` says what a collapse is.
"""
