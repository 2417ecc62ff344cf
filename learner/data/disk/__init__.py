"""Reads samples from folders of pictures, .npz files and torch Datasets.

Start at `readers`, then read `folders` for pictures, or `archives` for .npz files. `zip_files` and
`limited` bound the memory that a hostile file can take, also for `learner.data.tables`.

Terms, beside those of `learner.data`:
- `Inputs` is a tensor or a reader.
- A *class folder* has the pictures of one class. The class folders are directly in the owner's
  folder, or in two *split folders*, such as train/ and test/.
- A file's *ending* is its extension.

`learner.data` lists the versions of the preparation, such as BY_RECORD (3).
"""
