"""Everything that exists once for each job at a peer.

Nothing here knows the node, its API or other jobs. Start reading at `local_job`, and then at
`round.rounds`.

The *supervisor* (`training.supervisor`) starts and restarts the learner. A neighbour *greets* this
peer with its first `TrainState` on a link.

Terms that several folders use:
- *posted job*: a submitted job, with its version number and the leader's signature. The *board*
  (`JobBoard`) holds it, with the owner's approval and limits.
- *order*: a notice that pauses, stops, resumes or removes a job at all peers. Any member that may
  submit jobs can give one.
- `local`: a job's `LocalPeer`: the state that its tasks share. `local.view` has the neighbours'
  last notes, `local.news()` waits for a change, and `local.touch()` announces one.
- *a job's group*: the members and links as one job sees them (`local.overlay`).
- *time slice*: the time for which a job may have a learner, if a peer has more jobs than learners.
- *template*: a script's job as its owner wrote it, without the values that the script fills in.
- *run length*: the rounds and steps of a run. The leader's script *fits* the template to itself: it
  fills in these, and what else the owner left open. These values are its *fit*.
- *attach*: what a script does to connect to its learner. It sends a *hello*, and gets a *welcome*.
- *tally*: what a peer has counted of its own contribution to a run, such as its rounds with steps.
"""
