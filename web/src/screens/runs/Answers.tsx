/** Evaluates a run's adapter, and shows each prompt with its expected, base and tuned answers. */

import { useEffect, useEffectEvent, useState } from "react";

import { api, type Schemas, useAction, useResource, useShowsPrices } from "../../api";
import { FileDrop } from "../../forms/FileDrop";
import { capitalized } from "../../forms/schema";
import {
  Badge,
  Button,
  Card,
  Disclosure,
  ErrorNotice,
  Field,
  formatCount,
  formatCyx,
  Notice,
  Progress,
  Row,
  Stack,
  TextArea,
} from "../../ui";
import type { Run } from "./types";

const PATH = "/v1/studio/runs/{name}/evaluation";
const POLL_MS = 2000;
const FIRST_ROWS = 5;

function Result({ result }: { result: Schemas["Evaluation"] }) {
  const showsPrices = useShowsPrices();
  const [limit, setLimit] = useState(FIRST_ROWS);
  const cell = (label: string, text: string, isCorrect?: boolean) => (
    <div>
      <dt className="muted small">
        {label}{" "}
        {isCorrect !== undefined && result.is_good !== null && (
          <Badge tone={isCorrect ? "good" : "neutral"}>{isCorrect ? "right" : "wrong"}</Badge>
        )}
      </dt>
      <dd>{text}</dd>
    </div>
  );
  const notes = [...result.notes, ...(showsPrices ? [`it cost ${formatCyx(result.cost_micro_cyx)}`] : [])];
  return (
    <>
      {result.is_good !== false && <p>{result.verdict}</p>}
      {result.base_prompting && <p className="muted small">{result.base_prompting}</p>}
      {result.rows.slice(0, limit).map((row) => (
        <dl key={row.place + row.prompt} className="runs-answer">
          {cell(`Prompt, ${row.place}`, row.prompt)}
          {cell("Expected", row.expected)}
          {cell(result.baseline === "starting adapter" ? "Starting adapter" : "Base", row.base, row.is_base_correct)}
          {cell("Tuned", row.tuned, row.is_tuned_correct)}
        </dl>
      ))}
      {limit < result.rows.length && (
        <Row>
          <Button size="small" onClick={() => setLimit(5 * limit)}>
            Show more of the {formatCount(result.rows.length, "prompt")}
          </Button>
        </Row>
      )}
      <p className="muted small">
        {notes.map((note) => `${capitalized(note)}. `)}Jurors do not verify these responses.
      </p>
    </>
  );
}

export function Answers({ run }: { run: Run }) {
  const name = run.id;
  const [file, setFile] = useState<string>();
  const [system, setSystem] = useState("");
  const { data: state, error, reload } = useResource(PATH, { name, pollMs: POLL_MS });
  const start = useAction((data?: string) => {
    const input = data ? { data, system: system || undefined, skip_invalid: true } : {};
    return api.post(PATH, { name, input }).then(reload);
  });
  const stop = useAction(() => api.post("/v1/studio/runs/{name}/evaluation/stop", { name }).then(reload));
  // Only a group's test funds are spent without a click.
  const startsByItself = state?.is_free && state.prompts > 0 && !(state.is_active || state.result || state.error);
  const startByItself = useEffectEvent(() => start.run());
  useEffect(() => {
    if (startsByItself) startByItself();
  }, [startsByItself]);
  if (!state) return !error?.offline && <ErrorNotice error={error} />;
  const action = state.is_active ? (
    <Button busy={stop.busy} onClick={() => stop.run()}>
      Stop
    </Button>
  ) : (
    state.prompts > 0 && (
      <Button busy={start.busy} onClick={() => start.run()}>
        Ask {formatCount(state.prompts, "validation prompt")}
      </Button>
    )
  );
  const description = state.is_free ? undefined : "Each prompt buys two responses, at the price of a chat.";
  return (
    <Card title="Answers" description={description} actions={action}>
      <Stack gap={3}>
        {state.is_active ? (
          <Progress label="Evaluation" value={state.progress || null} />
        ) : (
          <ErrorNotice error={start.error} />
        )}
        <ErrorNotice error={stop.error} />
        {state.waiting && <Notice>{state.waiting}</Notice>}
        {state.error && <Notice tone="warn">{state.error}</Notice>}
        {state.result && <Result result={state.result} />}
        <Disclosure summary="Evaluate on another file">
          <Stack gap={3}>
            <FileDrop
              label="Test file"
              hint="It has the columns of the training data, or conversations. Up to 200 prompts that the run has not seen are asked."
              purpose="fine-tune"
              value={file}
              onChange={setFile}
            />
            <Field label="System message" help="For the prompts that have none. The default is that of the run.">
              <TextArea rows={2} value={system} onChange={(event) => setSystem(event.target.value)} />
            </Field>
            <Row>
              <Button disabled={!file || state.is_active} onClick={() => start.run(file)}>
                Evaluate
              </Button>
            </Row>
          </Stack>
        </Disclosure>
      </Stack>
    </Card>
  );
}
