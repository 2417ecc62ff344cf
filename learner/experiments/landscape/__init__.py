"""Loss landscapes of stored models, and the measures of each peer's model and data.

Start reading at `drawing` for landscapes, and at `measures`. Both use an *evaluator*, which has a
job's network and data, and computes the loss of any vector.
"""
