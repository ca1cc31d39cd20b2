import { Download } from "lucide-react";
import { saveText, usePostResource } from "../../api";
import { Button, CodeBlock, Dialog, Loaded } from "../../ui";
import type { Graph, Template } from "./types";

interface TemplateProps {
  open: boolean;
  templates: Template[];
  onChoose: (template?: Template) => void;
  onClose: () => void;
}

export function TemplateDialog({ open, templates, onChoose, onClose }: TemplateProps) {
  function choose(template?: Template) {
    onClose();
    onChoose(template);
  }

  return (
    <Dialog open={open} wide title="New model" onClose={onClose}>
      <p className="muted">Each template comes with example data and settings, ready to train.</p>
      <div className="editor-templates">
        {templates.map((template) => (
          <button key={template.title} type="button" onClick={() => choose(template)}>
            <strong>{template.title}</strong>
            <span>{template.description}</span>
            <span className="muted small">{template.graph.nodes.map((layer) => layer.op).join(" · ")}</span>
          </button>
        ))}
        <button type="button" onClick={() => choose()}>
          <strong>Empty canvas</strong>
          <span>Only an input and an output.</span>
        </button>
      </div>
    </Dialog>
  );
}

interface CodeProps {
  graph: Graph | undefined;
  preprocesses: boolean;
  onClose: () => void;
}

/** Shows a valid graph as PyTorch code. It is closed while there is no `graph`. */
export function CodeDialog({ graph, preprocesses, onClose }: CodeProps) {
  const source = usePostResource(graph ? "/v1/studio/graphs/code" : null, {
    body: graph && { model_definition: graph, auto_preprocess: preprocesses },
  });
  const code = source.data?.code ?? "";
  return (
    <Dialog
      open={Boolean(graph)}
      wide
      title="PyTorch code"
      onClose={onClose}
      actions={
        <Button variant="primary" icon={Download} disabled={!code} onClick={() => saveText("model.py", code)}>
          Download model.py
        </Button>
      }
    >
      <Loaded resource={source}>{(data) => <CodeBlock text={data.code} label="model.py" />}</Loaded>
    </Dialog>
  );
}
