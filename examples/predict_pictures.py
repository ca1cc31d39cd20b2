"""Classifies a folder of images with the model of `shapes.py`: locally, or on the network if a budget is given.

cyxnode submit train examples/shapes.py
python examples/predict_pictures.py JOB.safetensors FOLDER
python examples/predict_pictures.py JOB.safetensors FOLDER "1 CYX"
"""

import sys
from pathlib import Path

from safetensors.torch import load_file
from shapes import SHAPES, SIDE, model

import cyxnode


def main(weights: str, folder: str, budget: str = "") -> None:
    model.load_state_dict(load_file(weights), strict=False)
    if budget:
        predictions = cyxnode.predict(model, folder, size=SIDE, budget=budget)
        print(predictions)
        outputs = predictions.outputs
    else:
        outputs = cyxnode.predict(model, folder, size=SIDE)
    for path, probabilities in zip(sorted(Path(folder).iterdir()), outputs.softmax(1), strict=True):
        print(f"{path.name}: {SHAPES[probabilities.argmax()]} ({100 * probabilities.max():.0f} %)")


if __name__ == "__main__":
    main(*sys.argv[1:])
