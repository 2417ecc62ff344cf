"""The overlay network: membership, links between neighbours, and transfers over these links.

Decisions are made without I/O, in `membership`, `detection` and `topology`, which `machine`
combines: an event and the time go in, and effects come out. `runtime` performs the effects on Trio.

The overlay depends neither on torch nor on the training code. To the overlay, a message about
training is a *note* of opaque bytes, and a model is a *blob* with a digest of its layout.
"""
