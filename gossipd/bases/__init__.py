"""Finds, checks and runs bases, for pictures or texts (docs/no-code/pretrained.md).

Start reading at `pin` and `encoder`. The subjects are:
- the files: `pin` defines the pin, `pinning` makes one, `contents` checks that the files are safe
  to load, `storage` keeps them on the disk, and `hub` downloads them from the Hugging Face Hub;
- the features: `encoder` computes them, with `bodies`, `picture_bodies`, `text_bodies` and
  `libraries`;
- fine-tuning: `tuned` and `adapters`.

The modules for the files, and `libraries`, need only the standard library when they are imported.
"""
