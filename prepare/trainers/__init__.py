"""Turns a `Trainer` of transformers, or a script that uses one, into the settings of a training job."""
