import { Cpu, Gpu } from "lucide-react";
import { formatBytes, formatTime } from "../../ui";
import { joinFacts } from "./format";
import { StateBadge } from "./StateBadge";
import type { DeviceRow, Provider } from "./status";

/** Shows a provider's state, hardware and release. It chooses its own name, so its id always stands beside it. */
export function ProviderRow({ provider }: { provider: Provider }) {
  const isSilent = provider.state === "missing" || provider.state === "unknown";
  const isWorker = provider.devices.length > 0 && !provider.judge_only;
  return (
    <div className="group-member">
      <div>
        <bdi>{provider.name}</bdi>{" "}
        <span className="muted small mono" title={provider.node}>
          {provider.short_id}
        </span>
      </div>
      <div>
        <StateBadge state={provider.state} />
        {isSilent && <p className="muted small">last seen {formatTime(provider.last_seen_ms)}</p>}
      </div>
      <div>
        {provider.devices.map((device, index) => (
          <Device key={index} device={device} />
        ))}
        {provider.devices.length === 0 && <span className="muted">Hardware unknown</span>}
      </div>
      <div className="muted small">
        {joinFacts(isWorker && "worker", provider.juror && "juror", provider.release && `release ${provider.release}`)}
      </div>
    </div>
  );
}

function Device({ device }: { device: DeviceRow }) {
  const Icon = device.kind === "cpu" ? Cpu : Gpu;
  const usage = joinFacts(device.busy > 0 && `${device.busy} busy`, device.paused > 0 && `${device.paused} paused`);
  return (
    <p className="group-device">
      <Icon size={16} aria-hidden />
      <span>
        {device.slots} × <bdi>{device.name}</bdi>{" "}
        <span className="muted" title="Memory for jobs in each slot">
          · {joinFacts(formatBytes(device.memory_mb * 1e6), device.slots > 1 && usage)}
        </span>
      </span>
    </p>
  );
}
