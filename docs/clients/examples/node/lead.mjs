// Campaigns in the election `scheduler`, and exits when it loses the lead. Run `node lead.mjs NAME`.
import { client } from "./connect.mjs";

const campaign = client.election("scheduler", 10).campaign(process.argv[2]);
campaign.on("elected", () => console.log("leads"));
campaign.on("error", (error) => {
  console.error(`the election was lost: ${error.message}`);
  process.exit(1);
});
process.on("SIGTERM", () => campaign.resign().finally(() => process.exit(0)));
