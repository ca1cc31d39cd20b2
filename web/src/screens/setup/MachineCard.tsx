import { Card, Notice, Row, Stack } from "../../ui";
import { MenuButton, SwitchButton } from "./parts";
import { useSetup } from "./useSetup";

const ADVICE: Record<string, string> = {
  trial: "Everything runs on this machine, so keep it on while it trains. End the trial to join or start a group.",
  member: "You may close your laptop once a run is training on another member's machine.",
  founder: "The group needs this machine to stay on. Members may close their laptops once a run is training.",
};

/** Changes what was chosen on the first screen. */
export function MachineCard() {
  const props = useSetup();
  if (!props) return null;
  const { stage, is_sharing: isSharing, has_test_money: hasTestMoney, is_linux: isLinux } = props.setup;
  return (
    <Card title="This machine">
      <Stack gap={3}>
        <p>
          {ADVICE[stage]} {hasTestMoney && "CYX is test money here: it is free and has no value."}{" "}
          {!isLinux && "Sharing a GPU needs Linux."}
        </p>
        {props.setup.node_waits && (
          <Notice>Waiting: {props.setup.node_waits}. Your node starts by itself when it is back.</Notice>
        )}
        <Row>
          {stage === "trial" ? (
            <SwitchButton {...props} choice="trial" enabled={false}>
              End the trial
            </SwitchButton>
          ) : (
            <SwitchButton {...props} choice="share" enabled={!isSharing}>
              {isSharing ? "Stop sharing" : "Share this GPU"}
            </SwitchButton>
          )}
          <MenuButton {...props} />
        </Row>
      </Stack>
    </Card>
  );
}
