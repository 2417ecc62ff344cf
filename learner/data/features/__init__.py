"""Turns pictures and texts into a model's inputs with the job's base.

Start at `bases`, which chooses between `frozen` and `prepared` (for a base that is fine-tuned).
Both are an `Encoding` (`learner.data.disk.encoding`). A `Look` has the job's settings for decoding
pictures. `learner.data` has further terms, such as reader.

Three hashes describe a record:
- its *key* is a hash of its content, under which its features are cached;
- its *stamp* is quick to compute, and changes whenever the content may have changed. For a file, it
  covers the path, size and times;
- a picture's *pixel hash* decides whether it is held out. It does not depend on the base, so
  neither does the split.
"""
