"""Runs a trained model on raw examples. Exported models include this class, and the functions that it imports."""

from __future__ import annotations

import json
import math
import warnings
from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch import Tensor, nn

from ..datasets.cell_values import category_index, category_of, number_of, unknown_notes
from ..datasets.date_values import date_features, days_of


class Predictor:
    """Predicts from raw examples, with the column names, statistics and class names that the weights carry."""

    def __init__(self, model: nn.Module, weights: Mapping[str, Tensor]) -> None:
        tensors = dict(weights)
        self.preprocessing = json.loads(bytes(tensors.pop("cyxnode:preprocessing").round().int().tolist()))
        self.columns = [column["name"] for column in self.preprocessing["columns"]]
        self.classes = self.preprocessing["target"]["categories"]
        model.load_state_dict(tensors)
        self.model = model.eval()

    def __call__(self, examples: Iterable[Any]) -> list[Any]:
        """Return the class name or the numbers of each example: a row as a dict, an image's path, or an array."""
        examples = [self._with_known_names(example) if self.columns else example for example in examples]
        self._warn_of_unknown_categories(examples)
        with torch.no_grad():
            outputs = self.model(torch.stack([self.encode(example) for example in examples]))
        if self.classes:
            return [self.classes[index] for index in outputs[:, : len(self.classes)].argmax(1)]
        target = self.preprocessing["target"]
        return list((outputs.double() * target["scale"] + target["mean"]).squeeze(-1).tolist())

    def encode(self, example: Any) -> Tensor:
        """Return the model's input for one example."""
        if self.columns:
            return self._encode_row(example)
        is_file = self.preprocessing["image_shape"] and not hasattr(example, "shape")
        array = self._read_image(example) if is_file else torch.as_tensor(example)
        return array.float() / (255 if self.preprocessing["pixels"] else 1)

    def _with_known_names(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """Return a row's cells under the model's names, which may differ in case and outer spaces."""
        names = {str(name).strip().lower(): name for name, _ in row.items()}
        return {name: row[name if name in row else names.get(name.strip().lower(), name)] for name in self.columns}

    def _warn_of_unknown_categories(self, rows: list[Any]) -> None:
        for column in self.preprocessing["columns"]:
            if column["categories"]:
                values = [category_of(row[column["name"]]) for row in rows]
                for note in unknown_notes(column["name"], values, column["categories"]):
                    warnings.warn(note, stacklevel=3)

    def _encode_row(self, row: Mapping[str, Any]) -> Tensor:
        features: list[float] = []
        for column in self.preprocessing["columns"]:
            cell = row[column["name"]]
            if column["categories"]:
                position = category_index(category_of(cell), column["categories"])
                features += [float(index == position) for index in range(len(column["categories"]))]
            elif "date" in column:
                days = days_of(cell, **{key: value for key, value in column["date"].items() if key != "periods"})
                features += date_features(days, column["mean"], column["scale"], column["date"]["periods"])
            else:
                number = number_of(cell, **column.get("number", {}))
                features.append(0.0 if math.isnan(number) else (number - column["mean"]) / column["scale"])
        return torch.tensor(features, dtype=torch.float32)

    def _read_image(self, path: Any) -> Tensor:
        from PIL import Image, ImageOps

        channels, height, width = self.preprocessing["image_shape"]
        with Image.open(path) as file:
            layer = ImageOps.exif_transpose(file).convert("RGBA")
        image = Image.alpha_composite(Image.new("RGBA", layer.size, "white"), layer)
        image = ImageOps.fit(image.convert("L" if channels == 1 else "RGB"), (width, height))
        return torch.tensor(list(image.tobytes())).reshape(height, width, channels).permute(2, 0, 1)
