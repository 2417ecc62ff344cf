"""The keys in the metadata of a safetensors file under which gossipd describes its model."""

METADATA = "gossipd.inputs"  # in an exported model
CHECKPOINT = "gossipd"  # in a checkpoint
