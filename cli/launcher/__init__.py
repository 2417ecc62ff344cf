"""The helpers of `gossipd run` and `gossipd local`, the commands that launch a training script.

They pass on signals, show the progress in the terminal, and make sure that no process is left over.
"""
