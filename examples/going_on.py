"""Resumes from a checkpoint: the model of `digits.py` continues training on noisier images.

cyxnode submit train examples/digits.py
mv JOB.safetensors digits.safetensors
cyxnode submit train examples/going_on.py
"""

import torch
from digits import model
from safetensors.torch import load_file
from sklearn.datasets import load_digits  # in the `data` extra

model.load_state_dict(load_file("digits.safetensors"), strict=False)

torch.manual_seed(1)
images = torch.tensor(load_digits().images[:, None] / 16).float()
data = images + 0.3 * torch.randn_like(images), load_digits().target

epochs = 3
learning_rate = 0.0005
budget = "5 CYX"
