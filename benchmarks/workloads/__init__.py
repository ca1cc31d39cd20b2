"""What `accelerator.py` and `training.py` share: models, and two ways to train them."""
