"""predict.py WEIGHTS: buys a prediction for raw rows, whose amounts and dates only the weights can tell how to read."""

import csv
import json
import subprocess
import sys
from pathlib import Path

job = ["jobs/sales.py", "--weights", sys.argv[1], "--data", "jobs/coming.csv", "--output", "predicted.csv"]
command = [Path(sys.executable).with_name("cyxnode"), "submit", "predict", *job, "--wait", "4m", "--home", "laptop"]
subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
print(
    json.dumps([round(float(row[-1])) for row in list(csv.reader(Path("predicted.csv").read_text().splitlines()))[1:]])
)
