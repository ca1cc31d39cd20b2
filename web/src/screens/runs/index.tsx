import { Plus } from "lucide-react";
import { useMemo } from "react";

import { useAccess } from "../../api";
import { navigate, useRoute } from "../../app/router";
import { LinkButton, Page, Tabs } from "../../ui";
import { ComparePage, SweepComparison } from "./ComparePage";
import { JobList } from "./JobList";
import { JobPage } from "./JobPage";
import { isJobKey } from "./names";
import { COMPARED_MAX, usePreferences } from "./preferences";
import { Queue } from "./Queue";
import { RunList } from "./RunList";
import { RunPage } from "./RunPage";
import "./runs.css";

const TABS = [
  { value: "runs", label: "Your runs" },
  { value: "jobs", label: "All jobs" },
];

export default function Runs() {
  const { parts, query } = useRoute();
  const { canChange } = useAccess();
  usePreferences(); // Loading them suspends, which would otherwise blank the screen after it has been shown.
  const comparedIds = useMemo(() => [...new Set(query.getAll("run"))].slice(0, COMPARED_MAX), [query]);
  const [id] = parts;
  const sweep = query.get("sweep");
  if (id === "compare" && sweep && canChange) return <SweepComparison key={sweep} name={sweep} />;
  if (id === "compare") return <ComparePage key={comparedIds.join()} ids={comparedIds} />;
  if (id) return canChange && !isJobKey(id) ? <RunPage key={id} id={id} /> : <JobPage key={id} id={id} />;

  const tab = query.get("tab") === "jobs" ? "jobs" : "runs";
  return (
    <Page
      title="Runs"
      description={
        canChange
          ? "Follow your trainings, compare them, and use their results."
          : "The jobs that this machine has bought, worked on or judged."
      }
      actions={
        canChange && (
          <LinkButton variant="primary" icon={Plus} href="#/finetune">
            New run
          </LinkButton>
        )
      }
    >
      <Queue />
      {canChange ? (
        <Tabs
          label="Lists"
          options={TABS}
          value={tab}
          onChange={(value) => navigate(`/runs?tab=${value}`, { replace: true })}
        >
          {tab === "jobs" ? <JobList /> : <RunList />}
        </Tabs>
      ) : (
        <JobList />
      )}
    </Page>
  );
}
