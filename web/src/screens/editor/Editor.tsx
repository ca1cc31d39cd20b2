import { Code, Download, FilePlus2, FolderOpen, Play, Trash2 } from "lucide-react";
import { useRef, useState, useSyncExternalStore } from "react";
import { flushSync } from "react-dom";
import { type Resource, useOnline, usePostResource } from "../../api";
import { useDroppedData } from "../../app/DropAnywhere";
import { Button, ErrorNotice, Page, Stack, Tabs } from "../../ui";
import { Canvas, nodeIdOf } from "./Canvas";
import { CodeDialog, TemplateDialog } from "./dialogs";
import { DocumentMessage } from "./DocumentMessage";
import { addAt, insertAfter, newLayer, remove, setFile } from "./edits";
import { Inspector } from "./Inspector";
import { arrange, connectionsOf, nodeIds } from "./layout";
import { Overview, ProblemList } from "./Overview";
import { Palette } from "./Palette";
import { Toolbar } from "./Toolbar";
import { TrainPanel } from "./TrainPanel";
import { type Catalogue, type Graph, INPUT, type Operation, OUTPUT, type Point, type Report } from "./types";
import type { CameraTarget } from "./useCamera";
import { useDocuments } from "./useDocuments";
import { useHistory } from "./useHistory";
import { useShortcuts } from "./useShortcuts";

type Tab = "add" | "inspect" | "train";

const TABS: { value: Tab; label: string }[] = [
  { value: "add", label: "Add" },
  { value: "inspect", label: "Inspect" },
  { value: "train", label: "Train" },
];
const MODEL_FILE = /\.(json|toml)$/i;
/** On a wide screen the palette has a column of its own. Otherwise it is a tab. */
const WIDE_SCREEN = matchMedia("(min-width: 1240px)");

function watchWidth(onChange: () => void) {
  WIDE_SCREEN.addEventListener("change", onChange);
  return () => WIDE_SCREEN.removeEventListener("change", onChange);
}

export function Editor({ catalogue }: { catalogue: Catalogue }) {
  const history = useHistory();
  const { model, edit } = history;
  const { graph } = model;
  const check = usePostResource("/v1/studio/graphs/check", {
    body: { model_definition: graph },
    debounceMs: 60,
    keepPrevious: true,
  }) as Resource<Report>;
  const isOnline = useOnline();
  const report = check.error || (check.loading && !isOnline) ? undefined : check.data;
  const validGraph = report?.is_valid && !check.loading ? report.model_definition : undefined;

  const isWide = useSyncExternalStore(watchWidth, () => WIDE_SCREEN.matches);
  const [chosenTab, setTab] = useState<Tab>("add");
  const tab = isWide && chosenTab === "add" ? "inspect" : chosenTab;
  const [selection, setSelection] = useState<string[]>([]);
  const [cameraTarget, setCameraTarget] = useState<CameraTarget>({});
  const [showsTemplates, setShowsTemplates] = useState(false);
  const [exportedGraph, setExportedGraph] = useState<Graph>();
  const canvas = useRef<HTMLElement>(null);
  const palette = useRef<HTMLElement>(null);
  const panel = useRef<HTMLElement>(null);
  const filePicker = useRef<HTMLInputElement>(null);

  const selectedNodes = nodeIds(graph).filter((id) => selection.includes(id));
  const selectedId = selectedNodes.length === 1 ? selectedNodes[0] : undefined;
  const hasSelection = selectedNodes.length > 0 || connectionsOf(graph).some(({ id }) => selection.includes(id));
  const anchor = selectedId && selectedId !== OUTPUT ? selectedId : graph.output || (graph.nodes.at(-1)?.id ?? INPUT);

  const documents = useDocuments(
    catalogue,
    model,
    report?.is_valid === false,
    (newModel) => {
      edit(() => newModel);
      setSelection([]);
      setCameraTarget({});
    },
    () => setTab("train"),
  );

  useDroppedData((source) => {
    documents.dismiss();
    edit((current) => setFile(current, source));
    setTab("train");
  });

  function select(id: string) {
    setSelection([id]);
    setCameraTarget({ id });
  }

  /** Opens a tab, and moves the focus to its first control. */
  function focusTab(name: Tab) {
    flushSync(() => setTab(name));
    const container = name === "add" ? palette.current : panel.current?.querySelector("[role=tabpanel]");
    container?.querySelector<HTMLElement>("input, select, button")?.focus();
    if (name === "train") panel.current?.scrollIntoView({ block: "nearest" });
  }

  function inspect(id: string | undefined) {
    if (id) select(id);
    else setSelection([]);
    focusTab("inspect");
  }

  function add(operation: Operation, position?: Point) {
    const layer = newLayer(graph, operation);
    edit((current) => (position ? addAt(current, layer, position) : insertAfter(current, layer, anchor)));
    if (position) setSelection([layer.id]);
    else select(layer.id);
    if (isWide) setTab("inspect");
  }

  function removeItems(ids: string[]) {
    edit((current) => remove(current, ids));
    setSelection([]);
    canvas.current?.focus();
  }

  useShortcuts({
    "/": () => focusTab("add"),
    e: () => inspect(nodeIdOf(document.activeElement) ?? selectedId),
    "ctrl+z": history.undo,
    "ctrl+shift+z": history.redo,
    "ctrl+y": history.redo,
    "ctrl+s": documents.save,
  });

  const paletteView = <Palette ref={palette} catalogue={catalogue} anchor={anchor} onAdd={add} />;
  const actions = (
    <div className="editor-actions">
      <Button icon={FilePlus2} onClick={() => setShowsTemplates(true)}>
        New
      </Button>
      <Button icon={FolderOpen} onClick={() => filePicker.current?.click()}>
        Open
      </Button>
      <Button icon={Download} onClick={documents.save}>
        Save
      </Button>
      <Button
        icon={Code}
        title="Export a complete graph as PyTorch code"
        disabled={!validGraph}
        onClick={() => setExportedGraph(validGraph)}
      >
        PyTorch
      </Button>
      <Button icon={Play} variant={tab === "train" ? "secondary" : "primary"} onClick={() => focusTab("train")}>
        Train
      </Button>
    </div>
  );

  return (
    <Page title="Model editor" fill actions={actions}>
      <input
        ref={filePicker}
        type="file"
        hidden
        multiple
        accept=".json,.toml"
        aria-label="Model file"
        onChange={(event) => {
          documents.open([...(event.target.files ?? [])]);
          event.target.value = "";
        }}
      />
      <DocumentMessage documents={documents} />
      {!check.error?.offline && <ErrorNotice error={check.error} onRetry={check.reload} />}
      <div className="editor">
        {isWide && tab !== "train" && paletteView}
        <div
          className="editor-main"
          onDragOver={(event) => event.preventDefault()}
          onDrop={(event) => {
            const files = [...event.dataTransfer.files];
            if (files.length && !files.some(({ name }) => MODEL_FILE.test(name))) return; // The frame takes data.
            event.preventDefault();
            documents.open(files);
          }}
        >
          <Toolbar
            history={history}
            report={report}
            onShowProblems={() => inspect(undefined)}
            onArrange={() => {
              edit(arrange);
              setCameraTarget({});
            }}
          />
          <Canvas
            ref={canvas}
            catalogue={catalogue}
            model={model}
            report={report}
            edit={edit}
            cameraTarget={cameraTarget}
            selection={selection}
            setSelection={setSelection}
            onInspect={() => setTab("inspect")}
            onAdd={add}
            onRemove={removeItems}
          >
            {!graph.nodes.length && (
              <div className="editor-empty">
                <h2>Draw a model</h2>
                <p className="muted">
                  Choose operations to add them as layers. Their input sizes are filled in for you.
                </p>
                <Button onClick={() => setShowsTemplates(true)}>Start from a template</Button>
                <Button onClick={() => focusTab("train")}>Start from your data</Button>
              </div>
            )}
          </Canvas>
        </div>
        <section ref={panel} className="editor-panel" data-tab={tab} aria-label="Details">
          <Tabs label="Editor panel" options={isWide ? TABS.slice(1) : TABS} value={tab} onChange={setTab}>
            {tab === "add" && paletteView}
            {tab === "inspect" && selectedId && (
              <Inspector
                id={selectedId}
                catalogue={catalogue}
                graph={graph}
                report={report}
                edit={edit}
                onSelect={select}
                onRename={(id, newId) => setSelection((ids) => ids.map((other) => (other === id ? newId : other)))}
                onRemove={removeItems}
              />
            )}
            {tab === "inspect" && !selectedId && (
              <Stack gap={3}>
                {hasSelection && (
                  <Button icon={Trash2} onClick={() => removeItems(selection)}>
                    Delete the selection
                  </Button>
                )}
                <Overview graph={graph} report={report} onSelect={inspect} />
              </Stack>
            )}
            {tab === "train" && (
              <Stack gap={3}>
                <ProblemList report={report} onSelect={inspect} />
                <TrainPanel catalogue={catalogue} model={model} validGraph={validGraph} edit={edit} />
              </Stack>
            )}
          </Tabs>
        </section>
      </div>
      <TemplateDialog
        open={showsTemplates}
        templates={catalogue.templates}
        onChoose={documents.start}
        onClose={() => setShowsTemplates(false)}
      />
      <CodeDialog
        graph={exportedGraph}
        preprocesses={model.settings.auto_preprocess === true}
        onClose={() => setExportedGraph(undefined)}
      />
    </Page>
  );
}
