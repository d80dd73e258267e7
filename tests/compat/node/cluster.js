// Starts a local Duramen cluster for tests. Copy this file to test your own programs.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/** Starts a cluster. The environment variable DURAMEN names the program. */
export async function startCluster(nodes) {
  const program = process.env.DURAMEN ?? "duramen";
  const options = ["dev", "--nodes", `${nodes}`, "--port", "0", "--json"];
  const child = spawn(program, options, { stdio: ["ignore", "pipe", "inherit"] });
  const kafka = [];
  const pubsub = [];
  const lines = createInterface({ input: child.stdout });
  await new Promise((resolve, reject) => {
    lines.on("line", (line) => {
      const event = JSON.parse(line);
      if (event.event === "node") kafka.push(event.kafka);
      if (event.event === "node") pubsub.push(event.pubsub);
      if (event.event === "ready") resolve();
    });
    child.on("error", reject);
    child.on("exit", () => reject(new Error(`${program} ended before the cluster was ready`)));
  });
  const stop = async () => {
    child.kill();
    await once(child, "exit");
  };
  return { kafka, pubsub, stop };
}
