"""Reads samples from folders of pictures, .npz files and torch Datasets.

Start at `readers`, then read `folders` for pictures, or `archives` for .npz files. `zip_files` and
`limited` bound the memory that a hostile file can take, also for `learner.data.tables`.

Terms:
- A *reader* stands in for a tensor that is too large for memory. `Inputs` is either of the two.
- A *class folder* has the pictures of one class. The class folders are directly in the owner's
  folder, or in two *split folders*, such as train/ and test/.
- *White* is the pixel value that the model sees as 1.
- A *link* is a symbolic link, and a file's *ending* is its extension.

The versions of the preparation are AS_STORED (1), AS_SEEN (2), BY_RECORD (3), WHOLE (4) and later
ones. A job that names none has UNNAMED, which is 2 (`gossipd.inputs.preparation`).
"""
