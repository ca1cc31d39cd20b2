"""Does in plain PyTorch what a job does with the job file `mlp.py` of the current folder. Usage: train | predict."""

import runpy
import sys

import numpy as np
import torch
from safetensors.torch import load_file
from torch.nn.functional import cross_entropy

job = runpy.run_path("mlp.py")
model = job["model"]
arrays = np.load(job["data"])
inputs = torch.from_numpy(arrays["x"])
if sys.argv[1] == "predict":
    model.load_state_dict(load_file("weights.safetensors"))
    with torch.no_grad():
        np.save("out/predictions.npy", torch.cat([model(batch) for batch in inputs.split(job["batch_size"])]).numpy())
else:
    targets = torch.from_numpy(arrays["y"])
    training_rows, validation_rows = torch.randperm(len(inputs)).tensor_split([len(inputs) * 4 // 5])
    optimizer = torch.optim.AdamW(model.parameters())
    for _ in range(3):
        for rows in training_rows[torch.randperm(len(training_rows))].split(job["batch_size"]):
            optimizer.zero_grad()
            cross_entropy(model(inputs[rows]), targets[rows]).backward()
            optimizer.step()
        with torch.no_grad():
            print(cross_entropy(model(inputs[validation_rows]), targets[validation_rows]).item())
    torch.save(model.state_dict(), "out/weights.pt")
