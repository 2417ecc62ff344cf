"""Computes a study's statistics and its model's evaluation, while all records stay at their sites.

Every site runs the same generators on its own rows. Each `yield` sends an int64 vector, the site's
terms, and gets back their total. Start reading at `computation`, which explains this, and at
`disclosure`. `analysis` runs Table 1, the regression and the survival curves, `evaluation` judges
the model, and `gossipd_study.learner_commands` connects both to the daemon.

A study that has begun goes on with its stored totals, so their order and layout must not change.
Newer totals, such as those of `disclosure`, need a newer version (`learner.protocol.totals`).
*Beside 0.3.0* means that a site has begun the study with that release.

- A `Group`, usually called `group`, is the sites that compute together.
- A *patient* is a group of records. The threshold for small cells counts patients, not rows.
- A *cell* is a set of patients over which something is summed, such as those who died. It is
  *exposed* if a site that subtracts its own part is left with too few patients (`disclosure`).
- The *levels* of a categorical column are its possible values. Its table has a *table line* for
  each level, and a last one for missing values. A *pool* is such lines that are only counted
  together.
- In a regression, a *term* is a column of the design matrix, and a row is *complete* if it has a
  value in every column that the regression uses.
"""
