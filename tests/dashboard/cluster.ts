// A cluster of three real nodes, and dashboards in front of it.

import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { connect } from "node:http2";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

const target = process.env.CARGO_TARGET_DIR ?? fileURLToPath(new URL("../../target", import.meta.url));
const binary = (name: string) => join(process.env.TESTED_PROGRAMS ?? join(target, "debug"), name);

/** How long a program may take to start, in milliseconds. */
const START_TIMEOUT = 60_000;

export class Cluster {
  private readonly started: ChildProcess[] = [];
  private readonly environment: NodeJS.ProcessEnv = { ...process.env };

  private constructor(private readonly folder: string) {}

  static async start(): Promise<Cluster> {
    const cluster = new Cluster(mkdtempSync(join(tmpdir(), "raftkv-page-")));
    const folder = cluster.folder;
    await cluster.run("raftkv", ["demo", "--dir", folder, "--base-port", "0"], /Press Ctrl-C to stop the demo/);
    for (const [, name, value] of readFileSync(join(folder, "env"), "utf8").matchAll(/^export (\w+)='(.*)'$/gm)) {
      cluster.environment[name] = value;
    }
    return cluster;
  }

  /** Starts a program, and waits for a line of its output. */
  private async run(name: string, args: string[], wanted: RegExp): Promise<string> {
    const child = spawn(binary(name), args, { env: this.environment, stdio: ["ignore", "pipe", "inherit"] });
    this.started.push(child);
    const timer = setTimeout(() => child.kill(), START_TIMEOUT);
    for await (const line of createInterface({ input: child.stdout })) {
      if (!wanted.test(line)) continue;
      clearTimeout(timer);
      child.stdout.resume();
      return line;
    }
    throw new Error(`${name} ${args[0]} exited without printing ${wanted}`);
  }

  /** Starts a dashboard, and returns the address that it prints. */
  async dashboard(...args: string[]): Promise<URL> {
    return new URL(await this.run("raftkv-cli", ["dashboard", "--no-browser", ...args], /^http:/));
  }

  /** Creates a certificate for a user, and starts a dashboard with it. */
  async dashboardOf(user: string): Promise<URL> {
    const out = join(this.folder, user);
    this.cli("user", "certificate", user, "--ca-dir", join(this.folder, "ca"), "--out", out);
    return this.dashboard("--cert", join(out, "client.crt"), "--key", join(out, "client.key"));
  }

  cli(...args: string[]): string {
    return execFileSync(binary("raftkv-cli"), args, { env: this.environment, encoding: "utf8" });
  }

  /** Writes the keys `PREFIX0`, `PREFIX1` and so on, each with its own lease. */
  async putLeased(prefix: string, count: number): Promise<void> {
    const [ca, cert, key] = ["CA", "CERT", "KEY"].map((name) => readFileSync(this.environment[`RAFTKV_${name}`] ?? ""));
    const session = connect(this.api, { ca, cert, key });
    let next = 0;
    const write = async () => {
      while (next < count) {
        const request = session.request({ ":method": "PUT", ":path": `/v1/kv/${prefix}${next++}?ttl=1h` });
        const [headers] = await once(request.end("x").resume(), "response");
        if (headers[":status"] >= 300) throw new Error(`a put failed with status ${headers[":status"]}`);
      }
    };
    await Promise.all(Array.from({ length: 50 }, write)).finally(() => session.close());
  }

  /** Starts a client that keeps running, such as the holder of a lock. Returns a function that stops it. */
  background(...args: string[]): () => void {
    const child = spawn(binary("raftkv-cli"), args, { env: this.environment, stdio: "ignore" });
    this.started.push(child);
    return () => child.kill("SIGINT");
  }

  /** The HTTPS port of a node. */
  get api(): string {
    return this.environment.RAFTKV_API ?? "";
  }

  /** Returns the name of the leader, according to the nodes that respond. */
  async leader(): Promise<string | undefined> {
    const ports = (this.environment.RAFTKV_HTTP ?? "").split(",");
    const requests = ports.map(async (port) => (await fetch(`http://${port}/status`)).json());
    const results = await Promise.allSettled(requests);
    const statuses = results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
    return statuses.find(({ role }) => role === "leader")?.name;
  }

  kill(node: string): void {
    process.kill(Number(readFileSync(join(this.folder, node, "pid"), "utf8")), "SIGKILL");
  }

  async stop(): Promise<void> {
    for (const child of this.started.reverse()) {
      if (child.exitCode !== null || child.signalCode !== null) continue;
      const ended = new Promise((resolve) => child.once("exit", resolve));
      child.kill("SIGINT");
      await ended;
    }
    rmSync(this.folder, { recursive: true });
  }
}
