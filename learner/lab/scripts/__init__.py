"""Runs users' own training scripts in the laboratory, unchanged and without daemons.

The *laboratory* simulates all peers of a job on one machine. Each simulated peer, an *owner*, runs
the script in a process of its own (`processes`). The same `ScriptTrainer` as on a real network
tells the script when to train (`owners`). These trainers replace the built-in ones in the
simulation (`learner.lab.script_run`). `pooling` is the baseline that averages gradients in every
step.
"""
