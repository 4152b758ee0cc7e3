#!/usr/bin/env node
// Runs the program in the package for this platform, which was installed as an optional dependency.
"use strict";

const { spawn } = require("node:child_process");
const { constants } = require("node:os");
const path = require("node:path");
const { version, optionalDependencies } = require("../package.json");

const isWindows = process.platform === "win32";

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  console.error(`temps: ${message}`);
  process.exit(1);
}

/** @returns {string} */
function findProgram() {
  // Windows on ARM runs x86-64 programs.
  const platform = `${process.platform}-${isWindows ? "x64" : process.arch}`;
  const name = `@temps-sdk/cli-${platform}`;
  if (!(name in optionalDependencies)) {
    const platforms = Object.keys(optionalDependencies).map((other) => other.replace("@temps-sdk/cli-", ""));
    fail(`there is no program for ${platform}, only for ${platforms.join(", ")}; build Temps from source`);
  }
  try {
    return require.resolve(`${name}/bin/temps${isWindows ? ".exe" : ""}`);
  } catch {
    return fail(
      `the package ${name} is not installed.\n` +
        "  This happens if optional dependencies are omitted, or node_modules comes from another system.\n" +
        `  Install again without --omit=optional, or install ${name}@${version} yourself.`,
    );
  }
}

/**
 * Returns whether git ran this file as `git-remote-temps NAME URL`. On Windows and with pnpm, a wrapper script hides
 * the name. Two separate files would stop `npx @temps-sdk/cli` from choosing one.
 *
 * @param {string[]} args
 * @returns {boolean}
 */
function isRunByGit(args) {
  const hasGitArguments = args.length === 2 && args[1].startsWith("temps://") && "GIT_EXEC_PATH" in process.env;
  return hasGitArguments || path.basename(process.argv[1]) === "git-remote-temps";
}

const program = findProgram();
const args = process.argv.slice(2);
const child = spawn(program, isRunByGit(args) ? ["git-remote", ...args] : args, { stdio: "inherit" });

// The program decides how to stop. On Windows it gets Ctrl-C from the console, and `kill` would terminate it.
for (const signal of /** @type {const} */ (["SIGINT", "SIGTERM", "SIGHUP"])) {
  process.on(signal, () => isWindows || child.kill(signal));
}
child.on("error", (error) => fail(`cannot run ${program}: ${error.message}`));
child.on("exit", (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code));
