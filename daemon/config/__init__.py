"""Reads and checks a peer's configuration.

Start reading at `settings`, and then at `loading`. Settings have three *sources*: gossipd.toml, the
environment and the flags. Each source gives a TOML table: a dict of sections. The setting
`data.source` has nothing to do with these: it names the training data.
"""
