// Starts a local Duramen cluster for tests. Copy this file to test your own programs.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/** Starts a cluster. The environment variable DURAMEN names the program. */
export async function startCluster(count, ...more) {
  const program = process.env.DURAMEN ?? "duramen";
  const options = ["dev", "--nodes", `${count}`, "--port", "0", "--json", ...more];
  const child = spawn(program, options, { stdio: ["ignore", "pipe", "inherit"] });
  const nodes = [];
  const lines = createInterface({ input: child.stdout });
  const ready = await new Promise((resolve, reject) => {
    lines.on("line", (line) => {
      const event = JSON.parse(line);
      if (event.event === "node") nodes.push(event);
      if (event.event === "ready") resolve(event);
    });
    child.on("error", reject);
    child.on("exit", () => reject(new Error(`${program} ended before the cluster was ready`)));
  });
  const stop = async () => {
    child.kill();
    await once(child, "exit");
  };
  return { kafka: nodes.map((node) => node.kafka), nodes, ready, stop };
}
