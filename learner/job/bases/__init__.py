"""The *base* of a job: the pretrained encoder in `model.base`. `gossipd.bases` has its files.

The base's *pin* (`model.pinned`) has the hashes of these files, so that all peers use the same.
"""
