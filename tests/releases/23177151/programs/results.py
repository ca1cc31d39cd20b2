"""Reads the jobs that are named on the command line through the Python API, and prints what it gets."""

import json
import sys
from hashlib import sha256
from pathlib import Path

import cyxnode


def digest(data):
    return None if data is None else sha256(data).hexdigest()


def adapters(folder):
    files = Path(folder).rglob("adapter_model.safetensors") if folder else ()
    return {str(path.relative_to(folder)): digest(path.read_bytes()) for path in files}


def record_of(record):
    settings = record.settings()
    return {
        "settings": [settings.kind, settings.release, dict(settings.spec), sorted(settings.given)],
        "hashes": [[name, source.hash] for name, source in settings.data.items()],
        "curves": {name: [list(curve.steps), list(curve.values)] for name, curve in record.curves().items()},
        "events": [f"{one.number} {one.kind} {one.name} {one.step}" for one in record.events()],
        "files": sorted(record.files()),
    }


with cyxnode.Client(home="laptop") as client:
    summaries = {one.job_id: one for one in client.list()}
    for job in sys.argv[1:]:
        result, summary = client.result(job), summaries[job]
        money, verification = result.money, result.verification
        said = {
            "summary": [summary.kind, summary.outcome, summary.name, summary.max_cost_micro_cyx],
            "outcome": result.outcome,
            "cost": [result.cost_micro_cyx, money.prices_micro_cyx, money.juror_fees_micro_cyx, money.bids_micro_cyx],
            "weights": digest(result.weights),
            "answers": list(result.answers),
            "receipt": [result.receipt["version"], result.receipt["verified_by"]],
            "verdict": [
                verification.verdict,
                [[one.basis, one.first_unit, one.units] for one in verification.unverified],
            ],
            "checkpoints": {step: digest(path.read_bytes()) for step, path in result.checkpoints.items()},
            "best": [result.best_step, dict(result.validation_loss), result.worse_than_start],
            "adapters": adapters(result.files.get("adapter")),
            "record": None if result.answers else record_of(client.record(job)),
        }
        print(json.dumps(said))
