"""The commands of gossipd for the peer on this machine.

Start reading at `start`. `gossipd run` is declared in `run`, and carried out by `script`,
`script_daemon` and `script_job`.
"""
