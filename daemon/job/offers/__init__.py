"""Scripts that the leader offers: their files travel with the job, and other owners run them.

An *offer* is a script with the modules of its folder (`files`). The job names it by its hash, in
`experiment.script`, and peers fetch it as an attachment. It concerns only an owner whose training
command has the word {offer}. That owner approves each new text (`daemon.job.posting.board`). The
daemon then runs it in a sandbox (`command`), from which it reaches only a `broker`.
"""
