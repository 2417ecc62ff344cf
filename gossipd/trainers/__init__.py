"""What the callbacks for Hugging Face, Lightning and Ignite share. Start reading at `run`.

In this folder, the trainer is always such a library's own training loop. The folder imports none of
these libraries.
"""
