from .client.finetuning.finetune import finetune as finetune
from .client.jobs.hub_model import from_hub as from_hub
from .client.jobs.hub_model import link_to_hub as link_to_hub
from .client.jobs.job import Job as Job
from .client.jobs.order import Recipe as Recipe
from .client.jobs.predictions import PredictJob as PredictJob
from .client.local.context import local_network as local_network
from .client.requester.client import AsyncClient as AsyncClient
from .client.requester.client import Client as Client
from .client.training.predict import Predictions as Predictions
from .client.training.predict import predict as predict
from .client.training.run import Run as Run
from .client.training.train import train as train

__version__: str
