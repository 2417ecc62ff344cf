"""Studies on top of the training daemon: drafts, statistics, totals, the page and reports.

This package imports the core (`cli`, `daemon`, `learner`, `overlay`, `gossipd`), and the core never
imports it. The core finds it by name at four seams, which docs/reference/architecture.md describes.

Its parts run in different processes, and load only what that process may load:
- in the daemon, without numpy and PyTorch: `application`, `extension`, `api`, `page`, `home`,
  `totals` and `site_figures`;
- in a learner or a child process: `learner_commands`, `statistics`, `drafts` and `results`;
- in the two programs: `commands` and `report`;
- in all of them: `answer`, and the questions that the others ask a child process.
"""
