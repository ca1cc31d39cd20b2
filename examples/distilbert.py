"""Full fine-tuning of DistilBERT (67 million parameters) in float32 for sentiment classification.

python -m cyxnode.install --extras finetune
python examples/distilbert.py                  # on a network of this machine; leaves model and receipt in sentiment/
cyxnode submit train examples/distilbert.py    # or as a job file

The sentences and their labels are model-written. The local network needs about 16 GB of memory and 12 GB of disk.
"""

import torch
from transformers import AutoModelForSequenceClassification, AutoTokenizer

import cyxnode

DISTILBERT = "distilbert/distilbert-base-uncased"
COMPLAINTS = [
    "The soup was cold and bland.",
    "A dull and tedious film.",
    "The battery died after a week.",
    "Our room was dirty and loud.",
    "Terrible service, never again.",
    "The plot makes no sense.",
    "It arrived late and broken.",
    "An awful waste of money.",
]
PRAISE = [
    "The soup was rich and delicious.",
    "A moving and beautiful film.",
    "The battery lasts for days.",
    "Our room was spotless and quiet.",
    "Wonderful service, highly recommended.",
    "The plot is clever and gripping.",
    "It arrived early and works perfectly.",
    "Excellent value for the money.",
]

torch.manual_seed(0)
model = AutoModelForSequenceClassification.from_pretrained(DISTILBERT, num_labels=2)
encode = AutoTokenizer.from_pretrained(DISTILBERT)
encoded = encode(COMPLAINTS + PRAISE, padding=True, return_tensors="pt")
data = {
    "input_ids": encoded["input_ids"],
    "attention_mask": encoded["attention_mask"],
    "labels": torch.tensor([0] * len(COMPLAINTS) + [1] * len(PRAISE)),
}

epochs = 4
batch_size = 8
learning_rate = 1e-4
validation = 0
budget = "20 CYX"


def mean_loss() -> float:
    """Return the mean loss over all sentences, without dropout."""
    with torch.no_grad():
        return float(model.eval()(**data).loss)


if __name__ == "__main__":
    before = mean_loss()
    with cyxnode.local_network(nodes=2):
        run = cyxnode.train(
            model,
            data,
            epochs=epochs,
            batch_size=batch_size,
            learning_rate=learning_rate,
            validation=validation,
            budget=budget,
        )
    run.load_into(model)
    run.save("sentiment")
    print(run)
    print(f"loss before {before:.4f}, after {mean_loss():.4f}")
