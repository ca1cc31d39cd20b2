"""Declares the job kind `script`, with its services, commands, checks and lines of status."""

from ...common.extensions import Extension, TopCommand

EXTENSION = Extension(
    kinds=("script",),
    commands={
        "folder": TopCommand(
            "cyxnode.extensions.scripts.cli.folder:folder",
            "Lend folders to members' scripts, and list those that are lent to you.",
            before="evict",
        )
    },
    parts={
        # The buyer
        "KindSelling": "cyxnode.extensions.scripts.buyer.selling:ScriptSelling",
        "KindClient": "cyxnode.extensions.scripts.buyer.session:ScriptClient",
        "LogReading": "cyxnode.extensions.scripts.buyer.logs:ScriptLogs",
        # The provider
        "KindHosting": "cyxnode.extensions.scripts.provider.host:ScriptHosting",
        "StatusFacts": "cyxnode.extensions.scripts.provider.grants:ScriptFacts",
        "DoctorChecks": "cyxnode.extensions.scripts.provider.checks:ScriptChecks",
        "GpuChecks": "cyxnode.extensions.scripts.provider.gpu_checks:ScriptGpuChecks",
        # The commands
        "CommandExtension": "cyxnode.extensions.scripts.cli.commands:ScriptCommands",
        "KindCommands": "cyxnode.extensions.scripts.cli.job_commands:ScriptJobCommands",
        "RunOptions": "cyxnode.extensions.scripts.cli.consent:ConsentOptions",
        "UpSteps": "cyxnode.extensions.scripts.cli.limits:ScriptSteps",
    },
)
