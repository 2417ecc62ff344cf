"""Reads samples from folders of pictures, .npz files and torch Datasets.

Start at `readers`, then read `folders` for pictures, or `archives` for .npz files. `zip_files` and
`limited` bound the memory that a hostile file can take, also for `learner.data.tables`.

Terms, beside those of `learner.data`:
- `Inputs` is a tensor or a reader.
- A *class folder* has the pictures of one class. The class folders are directly in the owner's
  folder, or in two *split folders*, such as train/ and test/.
- A file's *ending* is its extension.

The versions of the preparation are AS_STORED (1), AS_SEEN (2), BY_RECORD (3), WHOLE (4) and later
ones. A job that names none has UNNAMED, which is 2 (`gossipd.inputs.preparation`).
"""
