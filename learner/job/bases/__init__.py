"""A job's base (`model.base`) and its pin (`model.pinned`). `gossipd.bases` handles its files.

Start reading at `pinning`. `model.base` is a name on the Hugging Face Hub (the *hub*), or a local
folder. An argument called `written` is that value as the user wrote it.
"""
