/** Runs a trained graph on a typed row, an image or a file, and offers the code that does the same elsewhere. */

import { Code, Download } from "lucide-react";
import { useState } from "react";

import { saveText, type Schemas, usePostResource, useResource } from "../../api";
import { FileDrop } from "../../forms/FileDrop";
import { NoteList } from "../../forms/NoteList";
import { fileOf } from "../../forms/sources";
import { TableOptions } from "../../forms/TableOptions";
import {
  Button,
  Card,
  Disclosure,
  ErrorNotice,
  Field,
  formatCount,
  formatNumber,
  formatPercent,
  Grid,
  Input,
  Loaded,
  Notice,
  Progress,
  Row,
  Select,
  Stack,
  Table,
} from "../../ui";

type Cells = Record<string, string>;
type Prediction = Schemas["TrialPrediction"];

const OPEN_FIELDS_MAX = 24;

const dateExample = (order: string) => (order === "time" ? "14:30" : "2024-01-31 14:30");

/** Writes a column's mean so that the model would read it: a percentage with its sign, and with its decimal mark. */
function numberExample(mean: number, format?: Schemas["TrainedNumber"]): string {
  const isPercentage = format?.units.includes("%");
  const digits = formatNumber(isPercentage ? 100 * mean : mean).replaceAll(",", "");
  return digits.replace(".", format?.decimal_mark || ".") + (isPercentage ? "%" : "");
}

function RowForm({ columns, onSubmit }: { columns: Schemas["TrainedColumn"][]; onSubmit: (row: Cells) => void }) {
  const [cells, setCells] = useState<Record<number, string>>({});
  const control = (index: number) => ({
    value: cells[index] ?? "",
    onChange: (event: { target: { value: string } }) => setCells({ ...cells, [index]: event.target.value }),
  });
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        onSubmit(Object.fromEntries(columns.map(({ name }, index) => [name, cells[index] ?? ""])));
      }}
    >
      <Stack gap={3}>
        <Grid min={150}>
          {columns.map(({ name, categories, mean, date, number }, index) => (
            <Field key={name} label={name}>
              {categories.length ? (
                <Select {...control(index)}>
                  <option value="">Unknown</option>
                  {categories.filter(Boolean).map((category) => (
                    <option key={category} value={category}>
                      {category}
                    </option>
                  ))}
                </Select>
              ) : (
                <Input {...control(index)} placeholder={date ? dateExample(date.order) : numberExample(mean, number)} />
              )}
            </Field>
          ))}
        </Grid>
        <Row>
          <Button type="submit" variant="primary">
            Predict
          </Button>
          <span className="muted small">An empty number counts as the mean of the training rows.</span>
        </Row>
      </Stack>
    </form>
  );
}

function Predictions({ trial }: { trial: Schemas["ModelTrial"] }) {
  const columns = [
    trial.count > 1 && { header: trial.id_column || "Example", cell: (row: Prediction) => row.id || row.place },
    { header: "Prediction", cell: (row: Prediction) => <strong>{row.value}</strong> },
    trial.predictions[0]?.probability !== null && {
      header: "Probability",
      cell: (row: Prediction) => formatPercent(row.probability),
    },
  ].filter((column) => column !== false);
  const otherNotes = trial.notes.filter((note) => !trial.category_notes.includes(note));
  return (
    <>
      {otherNotes.length > 0 && (
        <Notice tone="warn">
          <NoteList notes={otherNotes} />
        </Notice>
      )}
      <Table label="Predictions" rows={trial.predictions} rowKey={(_, index) => index} columns={columns} />
      {trial.count > 1 && (
        <Row>
          <Button icon={Download} onClick={() => saveText("predictions.csv", trial.csv)}>
            Save {formatCount(trial.count, "prediction")}
          </Button>
        </Row>
      )}
      {trial.category_notes.length > 0 && (
        <Disclosure
          summary={`Values that the model has not learnt are ignored in ${formatCount(trial.category_notes.length, "column")}`}
        >
          <NoteList notes={trial.category_notes} />
        </Disclosure>
      )}
    </>
  );
}

export function TryModel({ id }: { id: string }) {
  const model = useResource("/v1/studio/graphs/trained/{name}", { name: id });
  const [body, setBody] = useState<{ row?: Cells; file?: string }>({});
  const path = body.row || body.file ? "/v1/studio/graphs/trained/{name}/predictions" : null;
  const trial = usePostResource(path, { name: id, body });
  const code = model.data?.code;
  const exportButton = code && (
    <Button size="small" icon={Code} onClick={() => saveText("model.py", code)}>
      PyTorch code
    </Button>
  );
  return (
    <Card title="Try the model" actions={exportButton}>
      <Loaded resource={model}>
        {({ preprocessing: { columns, image_shape: imageShape } }) => (
          <Stack gap={3}>
            {columns.length > 0 && (
              <Disclosure summary="One row" open={columns.length <= OPEN_FIELDS_MAX}>
                <RowForm columns={columns} onSubmit={(row) => setBody({ row })} />
              </Disclosure>
            )}
            {trial.loading && <Progress label="Predicting" value={null} />}
            <ErrorNotice error={trial.error} onRetry={trial.reload} />
            {trial.data && <Predictions trial={trial.data} />}
            <FileDrop
              label="File to predict"
              hint={imageShape ? "An image, or a ZIP of images" : "A file like the training data. It needs no target."}
              purpose="training"
              value={body.file && fileOf(body.file)}
              onChange={(file) => setBody({ file })}
            />
            {body.file && !imageShape && (
              <TableOptions source={body.file} advice={trial.error?.fix} onChange={(file) => setBody({ file })} />
            )}
          </Stack>
        )}
      </Loaded>
    </Card>
  );
}
