"""Bases: pretrained encoders of pictures or texts, on which a job trains (docs/pretrained.md).

`pin` says which files a base is, `storage` keeps them, `hub` downloads them, `contents` checks what
they describe, and `pinning` makes a pin. These need only the standard library when they are
imported. `encoder` runs a base, with torch and timm or transformers.
"""
