"""The guard of a script: it discards steps that have wrecked the model."""
