import { Stethoscope } from "lucide-react";
import { useState } from "react";
import { api, useAction, useResource } from "../../api";
import {
  Badge,
  Button,
  Card,
  EmptyState,
  ErrorNotice,
  Loaded,
  Loading,
  Notice,
  Prose,
  Select,
  Stack,
  formatCount,
  formatTime,
} from "../../ui";
import type { Checks, Finding, Group } from "./group";
import { Unavailable } from "./Unavailable";

const CHECKS_PATH = "/v1/group/checks";
const POLL_MS = 1500;
const LEVELS = ["failure", "warning", "ok"] as const;
const TONES = { failure: "bad", warning: "warn", ok: "good" } as const;

/** Runs the checks of `cyxnode doctor`, and shows their findings with the worst first. */
export function ChecksTab({ group }: { group: Group | undefined }) {
  const checks = useResource(group?.can.check ? CHECKS_PATH : null, { pollMs: POLL_MS });
  const [choice, choose] = useState<string>();
  const node =
    choice ?? (group?.nodes.find(({ name }) => name === (checks.data?.node ?? "node")) ?? group?.nodes[0])?.name;
  const start = useAction(async () => {
    await api.post(CHECKS_PATH, { body: { node } });
    checks.reload();
  });
  if (!group) return <Loading />;
  if (!group.can.check)
    return <Unavailable reason="These checks are for nodes, which run only on Linux and in WSL2." />;
  return (
    <Loaded resource={checks}>
      {(data) => (
        <Stack>
          <ErrorNotice error={start.error} />
          {data.state === "failed" && (
            <Notice tone="bad" title="The checks did not finish">
              <Prose text={data.error ?? ""} />
            </Notice>
          )}
          <Card
            flush
            title="Checks"
            description={<span role="status">{summarize(data)}</span>}
            actions={
              <div className="group-check-actions">
                {group.nodes.length > 1 && (
                  <Select
                    aria-label="Node to check"
                    value={node}
                    onChange={(event) => {
                      choose(event.target.value);
                    }}
                  >
                    {group.nodes.map(({ name }) => (
                      <option key={name}>{name}</option>
                    ))}
                  </Select>
                )}
                <Button
                  icon={Stethoscope}
                  busy={start.busy || data.state === "running"}
                  onClick={() => {
                    start.run();
                  }}
                >
                  Run the checks
                </Button>
              </div>
            }
          >
            {data.findings.length > 0 ? (
              <FindingList findings={data.findings} />
            ) : (
              <EmptyState icon={Stethoscope} title="Is this machine ready to work?">
                These are the checks of <code>cyxnode doctor</code>. They test the hardware, the sandbox and the
                network, and say how to fix what is wrong.
              </EmptyState>
            )}
          </Card>
        </Stack>
      )}
    </Loaded>
  );
}

function FindingList({ findings }: { findings: Finding[] }) {
  const worstFirst = LEVELS.flatMap((level) => findings.filter((finding) => finding.level === level));
  return (
    <ul className="group-list">
      {worstFirst.map(({ check, level, text, fix }) => (
        <li key={`${check} ${text}`} className="group-finding">
          <span>
            <Badge tone={TONES[level]} dot>
              {level}
            </Badge>
          </span>
          <strong>{check}</strong>
          <div>
            <p>
              <Prose text={text} />
            </p>
            {fix && (
              <p className="group-fix">
                <strong>Fix:</strong> <Prose text={fix} />
              </p>
            )}
          </div>
        </li>
      ))}
    </ul>
  );
}

function summarize({ state, node, ended_at_ms, findings }: Checks): string {
  if (state === "running") return `Checking ${node ?? ""}…`;
  if (state !== "done") return "There is no result yet.";
  const count = (level: string) => formatCount(findings.filter((finding) => finding.level === level).length, level);
  return `Checked ${node ?? ""} at ${formatTime(ended_at_ms)}: ${count("failure")}, ${count("warning")}.`;
}
