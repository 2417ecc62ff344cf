"""What the launchers `gossipd run` and `gossipd local` need to run a training script.

They pass on signals (`foreground`), show the progress in the terminal (`watching`, `display`), and
make sure that no process is left over (`lifeline`, `gossipd.system.watchdog`). Start reading at
`foreground`.
"""
