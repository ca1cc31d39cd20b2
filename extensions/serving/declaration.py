"""Declares the job kinds `infer` and `converse`, with their services, commands, checks and lines of status."""

from ...common.extensions import Extension, TopCommand

EXTENSION = Extension(
    kinds=("infer", "converse"),
    commands={
        "export": TopCommand(
            "cyxnode.cli.models.export:export",
            "Merge an adapter into its model, for transformers or GGUF.",
            before="data",
        ),
        "chat": TopCommand("cyxnode.cli.chat.chat:chat", "Chat with a model on the network.", before="market"),
        "eval": TopCommand(
            "cyxnode.cli.chat.evaluate:evaluate", "Score an adapter and its base model on a file.", before="market"
        ),
        "models": TopCommand(
            "cyxnode.cli.models.models:models",
            "Manage the language models that your nodes serve, and their prices.",
            before="status",
        ),
    },
    parts={
        # The buyer
        "InteractiveBuying": "cyxnode.scheduler.buyer.conversation_job:ConversationBuying",
        "AdapterChecks": "cyxnode.prepare.finetuning.limitations:ServingLimits",
        # The provider
        "ModelServing": "cyxnode.node.models:RegistryServing",
        "InteractiveSelling": "cyxnode.scheduler.worker.conversations.conversation:ConversationSelling",
        "TextGeneration": "cyxnode.executor.text.generation:TorchGeneration",
        "NodeFacts": "cyxnode.node.model_facts:ModelFacts",
        "DoctorChecks": "cyxnode.node.checks.models:ModelChecks",
        "GpuChecks": "cyxnode.node.hardware.completion:CompletionChecks",
        # The commands
        "CommandExtension": "cyxnode.cli.models.commands:ServingCommands",
        "InferenceDemo": "cyxnode.cli.demo.infer:TinyModelDemo",
    },
)
