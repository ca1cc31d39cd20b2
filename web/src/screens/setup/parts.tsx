import { api, useAction } from "../../api";
import { Button, ErrorNotice, Notice, Progress, Prose } from "../../ui";
import type { SetupProps } from "./useSetup";

interface SwitchProps extends SetupProps {
  choice: "trial" | "share" | "menu";
  enabled: boolean;
  children: string;
}

export function SwitchButton({ setup, reload, choice, enabled, children }: SwitchProps) {
  const action = useAction(() => api.post(`/v1/studio/setup/${choice}`, { body: { enabled } }).then(reload));
  return (
    <div>
      <Button busy={action.busy} disabled={!setup.is_linux || !!setup.activity} onClick={() => action.run()}>
        {children}
      </Button>
      <ErrorNotice error={action.error} />
    </div>
  );
}

export function MenuButton(props: SetupProps) {
  const { is_linux: isLinux, is_in_menu: isInMenu } = props.setup;
  return (
    isLinux && (
      <SwitchButton {...props} choice="menu" enabled={!isInMenu}>
        {isInMenu ? "Remove from the desktop's menu" : "Add to the desktop's menu"}
      </SwitchButton>
    )
  );
}

export function SetupProgress({ setup: { activity, failure } }: SetupProps) {
  if (activity)
    return (
      <Notice title={`${activity}…`}>
        <Progress label={activity} value={null} />
      </Notice>
    );
  return (
    failure && (
      <Notice tone="bad">
        <Prose text={failure} />
      </Notice>
    )
  );
}
