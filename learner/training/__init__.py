"""Local training: the built-in trainer, its gradients and optimizers, and evaluation.

Start reading at `local_training`, the interface that algorithms use. `trainer` implements it, and
`assembly` builds that from a job.

A trainer holds the models of n peers as the rows of a float32 matrix `x`, [n, d]. At a real peer, n
is 1; the laboratory may have thousands. Each row is a model's flat vector. Its first
`layout.trained` values are the parameters, of which the job freezes the last `layout.fixed`. The
rest are buffers, such as BatchNorm statistics.

Names such as `use_sites` mean all peers, also outside a study. The argument `part` is the index of
a peer's part. The *penalty* is the L2 term `optimizer.penalty`.
"""
