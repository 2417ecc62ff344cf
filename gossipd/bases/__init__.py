"""Finds, checks and runs *bases*. A base is a pretrained encoder of pictures or texts, on whose
features a job trains (docs/no-code/pretrained.md). Its *pin* lists the sizes and hashes of its
files, so that all peers use the same weights.

- `pin` defines the pin, and `pinning` makes one;
- `storage` keeps the files on the disk, and `hub` downloads them;
- `contents` checks that the files are safe to load;
- `encoder` runs a base, with torch and with timm or transformers.

Except for `encoder`, these modules need only the standard library when they are imported.
"""
