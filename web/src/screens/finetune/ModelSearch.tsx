/** Lists the hub's models that match the model field, with an estimate of whose GPU can train each. */

import { type Schemas, useStatus } from "../../api";
import { formatBytes } from "../../ui";

type FoundModel = Schemas["FoundModel"];

function describeFit(model: FoundModel, providers: Schemas["MemberRow"][]): string {
  if (!model.parameters) return "Size unknown";
  const fits = providers
    .filter(({ judge_only: isJuror, state }) => !isJuror && state !== "missing")
    .flatMap(({ name, devices }) =>
      devices
        .filter((device) => device.kind !== "cpu" && device.memory_mb >= model.quantized_memory_mb)
        .map((device) => `${name}'s ${device.name}${device.memory_mb < model.memory_mb ? " in 4 bits" : ""}`),
    );
  const others = fits.length > 3 ? ` and ${fits.length - 3} more` : "";
  const verdict = fits.length
    ? `fits ${fits.slice(0, 3).join(", ")}${others}`
    : "no GPU with that much memory is online";
  return `Estimate: ${formatBytes(model.memory_mb * 1e6)}, ${verdict}`;
}

export function ModelFit({ model }: { model: FoundModel }) {
  const providers = useStatus().data?.network?.members ?? [];
  return (
    <span className="muted small">
      {describeFit(model, providers)}
      {model.is_gated && " · gated"}
    </span>
  );
}

export function SearchResults({ models, onChoose }: { models: FoundModel[]; onChoose: (id: string) => void }) {
  return (
    <div className="finetune-models finetune-results" role="group" aria-label="Search results">
      {models.map((model) => (
        <button key={model.id} type="button" onClick={() => onChoose(model.id)}>
          <strong>{model.id}</strong>
          <ModelFit model={model} />
        </button>
      ))}
    </div>
  );
}
