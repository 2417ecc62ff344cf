"""What child processes do with trained models: predict, compare and validate.

Start reading at `prediction`, `comparison` or `validation`. New records are read and answered in
batches, each a *portion* (`portion.Portion`). A record's *right answer* is its known outcome.
"""
