"""Networks, their flat vector, and the files of models and checkpoints.

Start reading at `vector`. `networks` builds a job's model, `checkpoint` writes files, and
`model_file` reads those that a user brings.

A model's flat vector has d values: the trained weights, then the *fixed* ones, which
`model.trained` freezes, and then the buffers that peers average, such as BatchNorm statistics.
*Kept* buffers are those outside the vector.
"""
