"""Proves to a node that the buyer may read a gated model. The buyer's token never leaves this machine for a node."""

from __future__ import annotations

from ....protocol.causes import cause_of
from ....protocol.errors import LocalError
from ....protocol.messages.hosting import HubModel, config_proof


def access_proof(model: HubModel, buyer: bytes) -> bytes:
    """Read the model's configuration from the hub, and return the proof. Raises LocalError or TransientError."""
    from ....prepare.jobs.hub_index import read_config

    return config_proof(read_config(model.repository, model.revision), buyer)


def check_public(repository: str, file: str = "config.json", revision: str | None = None) -> bool:
    """Raise LocalError unless anybody may read a repository, and return whether it has `file`.

    This asks the hub without a token. The local cache is never asked, since it may hold what a token has fetched.
    """
    import huggingface_hub as hf
    from huggingface_hub import errors

    from ....common.proxies import route_hugging_face

    route_hugging_face()
    try:
        hf.get_hf_file_metadata(hf.hf_hub_url(repository, file, revision=revision), token=False)
    except errors.RemoteEntryNotFoundError:
        return False
    except errors.RepositoryNotFoundError:  # A gated repository raises a subclass.
        message = f"{repository} is not a public model, and only the owner's key may use gated and private ones"
        raise LocalError(message, field="model", fix="check its name, choose a public model, or use that key") from None
    except (errors.HTTPError, OSError, ValueError) as error:
        message = f"the hub does not say whether {repository} is public: {cause_of(error)}"
        raise LocalError(message, field="model", fix="check its name and revision, or try again later") from None
    return True
