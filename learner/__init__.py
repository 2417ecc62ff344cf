"""Learning on one peer: data, models, training, mixing, checkpoints, and the learner process.

Start reading at `worker`, and then at `learner` and `session`. This package knows neither the
network nor Trio. `job`, `metadata`, `programs`, `protocol`, `questions`, `sandbox`, `schema` and
`slices` are free of torch, because the daemon imports them; everything else may use torch.

The daemon sends the learner commands (`protocol`). Other work that needs PyTorch is a *question*
(`questions`), which a child process answers (`programs`).

Terms that several folders use:
- *sample*: a record as the model gets it: inputs x and a target y.
- *task*: the kind of target that a model predicts, such as a class or a survival time
  (`data.target`).
- *account*: the list of all that is left out or changed in an owner's files before the model sees
  them.
- *white*: the pixel value that is read as full brightness, such as 4095 in a picture of 12 bits.
- *choosing* and *reporting half*: the two halves of the held-out records. The first selects the
  best model, and the second gives unbiased metrics of it.
- *flat vector*, *piece*: a model's values in one float32 vector, and a short range of a vector that
  is worked on while it is in the processor's cache.
- *layout*: the names, shapes and dtypes of a model's tensors, or their digest.
- *facts*: what describes a model beside its tensors, such as the names of its classes. Peers
  compare them, and an exported model has its facts as metadata.
- *body*: a model's frozen weights, such as a base without its last layer.
- *mark*: a digest of frozen weights, which peers must have in common but do not exchange.
- *pin*: the sizes and hashes by which a job identifies the files of its base.
"""
