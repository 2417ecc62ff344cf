"""Runs users' own training scripts in the laboratory, unchanged and without daemons.

Start reading at `owners`, which `learner.lab.script_run` calls. Each simulated owner runs the
script in a process of its own (`processes`). Its trainer is the `ScriptTrainer` that a real learner
uses too, and tells the script when to train.

A script's *proposal* is what it reports about itself before the run. A run that *pools* averages
all owners' gradients in every step, as a baseline (`pooling`).
"""
