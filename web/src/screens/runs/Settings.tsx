import { Card, Disclosure, Facts, settingLabel, Stack } from "../../ui";
import type { Run } from "./types";

const INLINE_MAX_CHARS = 120;
const HASH_SHOWN_CHARS = 19;

/** Return a run's settings together with the hashes of its data, since two files may have the same name. */
export function settingsOf({ settings, data_hashes: hashes }: Run): Record<string, unknown> | null {
  const entries = Object.entries(hashes)
    .filter(([, hash]) => hash)
    .map(([name, hash]) => [`${name} (hash)`, hash] as const);
  return settings && { ...settings, ...Object.fromEntries(entries) };
}

export function SettingValue({ value }: { value: unknown }) {
  if (value === undefined || value === null) return <span className="muted">not set</span>;
  const text = typeof value === "string" ? value : JSON.stringify(value);
  if (/^sha256:\w{64}$/.test(text)) return <span title={text}>{text.slice(0, HASH_SHOWN_CHARS)}…</span>;
  if (text.length <= INLINE_MAX_CHARS) return <bdi>{text}</bdi>;
  return (
    <Disclosure summary="Show">
      <pre className="runs-response">{typeof value === "string" ? value : JSON.stringify(value, null, 1)}</pre>
    </Disclosure>
  );
}

export function Settings({ run }: { run: Run }) {
  const settings = settingsOf(run);
  if (!settings) {
    return (
      <Card title="Settings">
        <p className="muted">Settings not recorded. The job is from an earlier release, or its record is gone.</p>
      </Card>
    );
  }
  const facts = (isGiven: boolean) =>
    Object.entries(settings)
      .filter(([name]) => (!run.given.length || run.given.includes(name)) === isGiven)
      .map(([name, value]) => [settingLabel(name), <SettingValue key={name} value={value} />]);
  const defaults = facts(false);
  return (
    <Card title="Settings">
      <Stack gap={3}>
        <Facts items={facts(true)} />
        {defaults.length > 0 && (
          <Disclosure summary={`${defaults.length} more`}>
            <Facts items={defaults} />
          </Disclosure>
        )}
      </Stack>
    </Card>
  );
}
