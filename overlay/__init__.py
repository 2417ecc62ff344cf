"""The overlay network: membership, links between neighbours, and transfers over these links.

Start at `machine/machine.py`, which makes all decisions with the help of `membership`, `detection`
and `topology`. `runtime` is its driver on Trio, and `peer` is the API for other programs. The
overlay imports neither torch nor the training code, and sees notes and blobs only as bytes.
"""
