"""Studies on top of the training daemon: drafts, statistics, totals, the page and reports.

The core never imports this package, and finds it by name at the four seams that
docs/reference/architecture.md describes. Start reading at `application` and `extension`.

Its modules run in different processes, and load only what that process may load:
- in the daemon, without numpy and PyTorch: `application`, `extension`, `api`, `page`, `home`,
  `totals` and `site_figures`;
- in a learner or a child process: `learner_commands`, `statistics`, `withholding`, `drafts` and
  `results`;
- in the two programs: `commands` and `report`;
- in all of them: `answer`, and the `questions` that the others ask a child process.

The founder usually drafts and submits a study, and so is also its leader. The *analysis plan* says
which statistics a study computes. A figure is *withheld* if it would break the threshold for small
cells, which the code calls `least`, `least_records` or `min_records`.

The *home page* lists all studies of a user. A *doubt* is a question to the owner about a table's
cells, such as whether 999 stands for a missing value.
"""
