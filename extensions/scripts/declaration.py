"""Declares the job kind `script`, with its services, commands, checks and lines of status."""

from ...common.extensions import Extension

EXTENSION = Extension(
    kinds=("script",),
    parts={
        # The buyer
        "KindSelling": "cyxnode.scheduler.buyer.scripts.selling:ScriptSelling",
        "KindClient": "cyxnode.client.scripts.session:ScriptClient",
        "LogReading": "cyxnode.client.scripts.logs:ScriptLogs",
        # The provider
        "KindHosting": "cyxnode.node.scripts.host:ScriptHosting",
        "NodeFacts": "cyxnode.node.status.script_grants:ScriptFacts",
        "DoctorChecks": "cyxnode.node.checks.scripts:ScriptChecks",
        "GpuChecks": "cyxnode.node.hardware.script:ScriptGpuChecks",
        # The commands
        "CommandExtension": "cyxnode.cli.submit.script_commands:ScriptCommands",
        "KindCommands": "cyxnode.cli.job.script_commands:ScriptJobCommands",
        "RunOptions": "cyxnode.cli.node.script_consent:ConsentOptions",
        "UpSteps": "cyxnode.cli.provider.script_limits:ScriptSteps",
    },
)
