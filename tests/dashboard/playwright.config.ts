import { execFileSync } from "node:child_process";
import { defineConfig } from "@playwright/test";

/** Resolves another site's host name to this machine, and makes every other name unresolvable. */
const names = "MAP rebound.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";

export default defineConfig({
  testDir: ".",
  // All tests use one cluster.
  workers: 1,
  timeout: 60_000,
  expect: { timeout: 20_000 },
  reporter: "list",
  use: {
    viewport: { width: 1280, height: 800 },
    launchOptions: {
      executablePath: process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
      args: [`--host-resolver-rules=${names}`, "--disable-quic"],
    },
  },
});
