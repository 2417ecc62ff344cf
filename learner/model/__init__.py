"""Networks, their flat vector, and the files of models and checkpoints.

Start reading at `vector`. `networks` builds a job's model, `checkpoint` writes files, and
`model_file` reads those that a user brings.

Peers train, exchange and average a model as one flat float32 *vector* of d values. It has the
trained weights, then the *fixed* ones, which `model.trained` freezes, and then the buffers that
peers average, such as BatchNorm statistics. *Kept* buffers are those outside the vector. In a model
without a base, the *head* is the layers that compute the outputs.
"""
