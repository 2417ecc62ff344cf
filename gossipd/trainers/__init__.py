"""What the callbacks for Hugging Face, Lightning and Ignite share. Imports none of them."""
