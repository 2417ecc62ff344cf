"""Robust rules, and the plain averaging of flat vectors (`mean`, `pieces`).

Start reading at `rules`, which has the rules that a job can name. In these and in `reweighing`, b
is the maximum number of Byzantine neighbours (`robust.liars`), and W is the mixing matrix.

ByzFL is a library of robust rules. Its *aggregators* (`coordinatewise`, `selecting`, `iterating`)
combine n vectors x_i, [n, d], into one, [d]. Its *pre-aggregators* (`preaggregators`) transform the
vectors before that. Their parameter f is the number of vectors that may be Byzantine. `byzfl`
builds them from ByzFL's dictionaries, and `learner.job.byzantine.aggregators` lists their
parameters.

Rules kept here:
- vectors are finite: `guard` has removed those with NaN or infinity;
- distances are accumulated in float64, where the square of 1e30 does not overflow.
"""
