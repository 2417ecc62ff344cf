"""Trains a job at this peer: supervises the learner, and takes each run from its start to its end.

Start reading at `supervisor`. It calls `launcher`, which builds a `run`, whose rounds are in
`loop`. In all of them, `configured` is the learner's reply after it has loaded the job, and `stage`
sets the activity that the job's status shows.

- A *place* is the right to run a learner. A peer may have more jobs than places.
- The *first weights* are those from which all scripts of a new run start.
- The *extension* is the study package's work in a job, such as its totals.
"""
