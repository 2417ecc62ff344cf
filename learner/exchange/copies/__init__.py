"""Sends neighbours only compressed changes, which they add to their copies of this peer's model.

Start reading at `store`, which keeps the copies. It is used with one of two codecs:

| job | codec | its places | the round |
|---|---|---|---|
| `gossip.wire` is topk or sparse | `top_k` | `changes` | `top_k_copies` |
| a plan compresses among neighbours | `planned_codec` | `stripes` | `neighbour_copies` |
"""
