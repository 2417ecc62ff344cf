"""What the daemon knows about models, checkpoints and totals. It imports neither torch nor numpy.

The modules are largely independent. `checkpoint_metadata` describes a checkpoint's file.
"""
