"""Transfers blobs between two neighbours. The receiver requests them, and gets them in chunks.

Start at `data_link`. `overlay.wire.messages` defines its messages, such as Want and Offer.

Terms:
- a blob is named by a *scope* (such as a job), a stream within the scope, and its number in that
  stream, the `version`;
- a *fetch* is the download of one blob. In this folder, an upload is the other end's answer to it;
- a fetch's *assembly* is the memory in which its chunks are put together.
"""
