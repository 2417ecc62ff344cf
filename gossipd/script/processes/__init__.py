"""A script's processes: how they act as one peer (`ranks`), and how they end.

`process_peers` handles a process's exit, and `preemption` a stop by a scheduler such as Slurm.
"""
