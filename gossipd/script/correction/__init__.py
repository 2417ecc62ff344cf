"""A script's side of the algorithm `scaffold`. Start reading at `gradients`.

`lookahead` shifts the weights, and `correctable` decides whether a script can be corrected at all.
Buckets and their pieces are in `gossipd.script.model.buckets`.
"""
