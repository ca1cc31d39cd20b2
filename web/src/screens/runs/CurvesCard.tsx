import type { ReactNode } from "react";

import { type Chart, ChartGroup } from "../../charts/ChartGroup";
import { Card, ErrorNotice, Loading } from "../../ui";
import { usePreferences } from "./preferences";
import type { RunCurves } from "./useCurves";

interface CurvesCardProps {
  charts: Chart[];
  /** Null while the curves load. */
  source: Omit<RunCurves, "byRun"> | null;
  isActive: boolean;
  actions?: ReactNode;
}

export function CurvesCard({ charts, source, isActive, actions }: CurvesCardProps) {
  const [preferences, update] = usePreferences();
  const hasCharts = charts.length > 0;
  const description = `As the worker reports them${source?.isThinned ? ", thinned to about 128 points" : ""}.`;
  return (
    <Card title="Curves" description={hasCharts && description} actions={actions}>
      {!source && <Loading />}
      {!(hasCharts && source?.error?.offline) && <ErrorNotice error={source?.error} />}
      {hasCharts && <ChartGroup charts={charts} view={preferences} onViewChange={update} />}
      {source && !source.error && !hasCharts && (
        <p className="muted runs-placeholder">
          {isActive ? "The curves appear with the first reported step." : "No metrics were reported."}
        </p>
      )}
    </Card>
  );
}
