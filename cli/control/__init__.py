"""The commands of gossipctl, by subject: their options, their calls and their output.

Start reading at `command`, and then at a small subject such as `relays`. A *command* is a function
of a `Target`, which says how to reach the daemon, and of the parsed arguments. A *view* is a
function that formats an `answer` of the control API as text; `gossipd.api` describes the answers'
keys. `present` and `shows` print an answer with its view, or as JSON with --json. A command that is
wrapped in `also_without_daemon` reads the data directory if no daemon runs.

A script's run has a `row`, its number in the table of `gossipctl job runs`. Other runs lack that
key.
"""
