/** Pages through decoded examples, with the tokens that the loss covers marked. */

import { ChevronLeft, ChevronRight } from "lucide-react";
import { useState } from "react";

import { capitalized } from "../../forms/schema";
import { Button, formatCount, IconButton, Row } from "../../ui";
import type { Report } from "./preview";

export function Samples({ report: { samples, longest_sample } }: { report: Report }) {
  const [index, setIndex] = useState(0);
  const [showsLongest, setShowsLongest] = useState(false);
  const sample = showsLongest ? longest_sample : samples[index];
  if (!sample) return null;

  function move(offset: number) {
    setShowsLongest(false);
    setIndex((index + offset + samples.length) % samples.length);
  }

  return (
    <div className="finetune-sample">
      <div className="finetune-sample-bar">
        <span aria-live="polite">
          <strong>{capitalized(sample.place)}</strong>{" "}
          <span className="muted small">
            {formatCount(sample.tokens, "token")},{" "}
            <span className="finetune-trained">{formatCount(sample.trained_tokens)} trained</span>
          </span>
        </span>
        <Row gap={1}>
          <Button
            size="small"
            variant={showsLongest ? "secondary" : "ghost"}
            aria-pressed={showsLongest}
            onClick={() => setShowsLongest(!showsLongest)}
          >
            Longest
          </Button>
          <IconButton icon={ChevronLeft} label="Previous example" onClick={() => move(-1)} />
          <span className="muted small">
            {showsLongest ? "–" : index + 1} / {samples.length}
          </span>
          <IconButton icon={ChevronRight} label="Next example" onClick={() => move(1)} />
        </Row>
      </div>
      {Object.entries(sample.sequences).map(([name, runs]) => (
        <div key={name} className="finetune-sequence">
          {name && <strong className="small">{capitalized(name)}</strong>}
          <pre>
            {runs.map(([text, isTrained], position) =>
              isTrained ? (
                <mark key={position} className="finetune-trained">
                  {text}
                </mark>
              ) : (
                text
              ),
            )}
          </pre>
        </div>
      ))}
    </div>
  );
}
