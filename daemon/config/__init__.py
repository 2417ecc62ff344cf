"""Reads and checks a peer's configuration.

Start reading at `settings`, and then at `loading`. Settings have three *sources*: gossipd.toml, the
environment and the flags. A source gives a *table*, which is a dict of sections as in TOML. The
setting `data.source` names the training data.
"""
