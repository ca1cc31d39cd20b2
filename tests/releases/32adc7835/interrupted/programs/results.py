"""Waits for the two open jobs, and prints how they have ended."""

import json
from pathlib import Path

import cyxnode

with cyxnode.Client(home="laptop") as client:
    script = client.result("counting")
    training = client.result("queued")
    for result in (script, training):
        contracts = [[contract.job_id, contract.status] for contract in result.money.contracts]
        print(json.dumps([result.outcome, result.verification.verdict, contracts, result.receipt["version"]]))
    print(json.dumps(Path(script.files["folder"], "result.txt").read_text()))
    print(json.dumps(training.steps_done))
