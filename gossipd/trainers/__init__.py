"""What the callbacks for Hugging Face, Lightning and Ignite share. Start reading at `run`.

A *trainer* is the training loop of such a library. This folder imports none of these libraries.
"""
