"""Declares the job kinds `infer` and `converse`, with their services, commands, checks and lines of status."""

from ...common.extensions import Extension, TopCommand

EXTENSION = Extension(
    kinds=("infer", "converse"),
    commands={
        "export": TopCommand(
            "cyxnode.extensions.serving.cli.export:export",
            "Merge an adapter into its model, for transformers or GGUF.",
            before="data",
        ),
        "chat": TopCommand(
            "cyxnode.extensions.serving.cli.chat.chat:chat", "Chat with a model on the network.", before="market"
        ),
        "eval": TopCommand(
            "cyxnode.extensions.serving.cli.chat.evaluate:evaluate",
            "Score adapters and their base model on a file.",
            before="market",
        ),
        "models": TopCommand(
            "cyxnode.extensions.serving.cli.models.models:models",
            "Manage the language models that your nodes serve, and their prices.",
            before="status",
        ),
    },
    parts={
        # The buyer
        "InteractiveBuying": "cyxnode.extensions.serving.router.job:ConversationBuying",
        "AdapterChecks": "cyxnode.extensions.serving.export.limitations:ServingLimits",
        # The provider
        "ModelServing": "cyxnode.extensions.serving.provider.serving:RegistryServing",
        "InteractiveSelling": "cyxnode.extensions.serving.conversations.worker:ConversationSelling",
        "TextGeneration": "cyxnode.extensions.serving.text.generation:TorchGeneration",
        "StatusFacts": "cyxnode.extensions.serving.provider.facts:ModelFacts",
        "DoctorChecks": "cyxnode.extensions.serving.provider.checks:ModelChecks",
        "GpuChecks": "cyxnode.extensions.serving.provider.gpu_checks:CompletionChecks",
        # The commands
        "CommandExtension": "cyxnode.extensions.serving.cli.commands:ServingCommands",
        "InferenceDemo": "cyxnode.extensions.serving.cli.demo:TinyModelDemo",
    },
)
