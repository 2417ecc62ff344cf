"""How much healthy training scripts get done beside slow, hung and killed ones."""
