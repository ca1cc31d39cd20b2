"""The fine-tuning objectives.

The format of the data selects one. To add an objective, write a module and list it in OBJECTIVES.
"""

from __future__ import annotations

from ....protocol.errors import LocalError
from ...readers.chat_examples import Changes, Examples
from ...readers.chat_forms import ConversationError, filled_columns
from ...readers.chat_records import ChatRecord
from ...readers.chat_template import ChatEncoder
from ...readers.default_system import SYSTEM_ROLES
from ...readers.prompting import Prompting
from ...readers.row_rules import RowRules
from ...spec import UNSET, FinetuneSpec
from ...spec.column_roles import roles_of
from .dpo import DPO
from .objective import Objective as Objective
from .sft import SFT as SFT

OBJECTIVES = {"sft": SFT, "dpo": DPO}
_OWN_SYSTEM = "trained with a system message of their own, in place of --system"


class ObjectiveChoice:
    """A `RecordFormat` that infers the objective from the first record, and rejects records for any other."""

    def __init__(self, settings: FinetuneSpec) -> None:
        self._settings = settings
        self.rules = RowRules(roles_of(settings.columns or ()), bool(settings.skip_invalid))
        self._objective = OBJECTIVES[settings.objective] if settings.objective else None
        self._chosen_by = "the method"
        self.prompting: Prompting | None = None  # This describes the source that was read last.

    def __call__(self, record: ChatRecord, encoder: ChatEncoder, changes: Changes) -> Examples:
        names = filled_columns(record.value).keys()
        objective = next((candidate for candidate in OBJECTIVES.values() if candidate.columns & names), SFT)
        if self._objective is None:
            self._objective = objective
            self._chosen_by = record.place
        if objective is not self._objective:
            problem = f" is for {objective.title}, and {self._chosen_by} is for {self._objective.title}"
            raise ConversationError(problem, "train with one objective at a time")
        changes.is_length_chosen = bool(self._settings.max_length)
        examples = objective.examples(record, encoder, changes)
        self.prompting = encoder.prompting
        if self._settings.system and not isinstance(changes.content, str):
            changes.add(_OWN_SYSTEM, record, changes.content[0].messages[0]["role"] in SYSTEM_ROLES)
        return examples

    @property
    def objective(self) -> Objective:
        """The objective of the records so far."""
        return self._objective or SFT

    def settle(self) -> Objective:
        """Return the objective, after the training data has been read.

        Pre-tokenized data defaults to SFT. Raises LocalError if a setting does not suit the data.
        """
        objective = self.objective
        self._objective = objective
        self._chosen_by = "the training data"
        if self._settings.system and not (self.prompting and self.prompting.uses_template):
            message = "is for conversations, and the data is plain text, already formatted or already tokenized"
            raise LocalError(message, field="system", fix="leave it out, or give prompts and answers")
        for other in OBJECTIVES.values():
            for name in other.settings:
                if getattr(self._settings, name) is not UNSET and name not in objective.settings:
                    message = f"is for {other.noun}, and the data is for {objective.title}"
                    raise LocalError(message, field=name, fix="leave it out")
        return objective
