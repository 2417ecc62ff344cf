"""Starts and ends the daemon's child processes: the learner, the script and short programs.

Start reading at `learner_process`. Code that a job brings runs in a sandbox, and a `Reach` lists
the paths that the sandbox allows.
"""
