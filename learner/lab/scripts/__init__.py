"""Training scripts in the laboratory, unchanged and without daemons.

Each owner's script has a process of its own (`processes`), and takes its turns from the same
`ScriptTrainer` as on a network (`owners`). These trainers replace the built-in ones in the
laboratory's peers (`learner.lab.script_run`). `pooling` is the baseline that averages gradients.
"""
