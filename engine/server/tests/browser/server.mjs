// Starts real servers on free loopback ports, and sends them commands.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

export const WAIT_MS_MAX = 60_000;

const running = new Set();
process.on('exit', () => running.forEach((child) => child.kill('SIGKILL')));
process.on('SIGTERM', () => process.exit(1));

/** Polls until `check` returns a truthy value without throwing, and returns that value. */
export async function waitUntil(what, check) {
  const deadline = performance.now() + WAIT_MS_MAX;
  let cause;
  while (performance.now() < deadline) {
    try {
      const value = await check();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    await sleep(100);
  }
  throw new Error(`timed out waiting until ${what}`, { cause });
}

export class Server {
  #child;
  #flags;
  #log = '';
  #directory = mkdtempSync(join(tmpdir(), 'pinion-browser-'));

  /** Servers that have their ports, but are not started yet. */
  static async create(count) {
    const listeners = Array.from({ length: 3 * count }, () => createServer().listen(0, '127.0.0.1'));
    await Promise.all(listeners.map((listener) => once(listener, 'listening')));
    const ports = listeners.map((listener) => listener.address().port);
    await Promise.all(listeners.map((listener) => once(listener.close(), 'close')));
    return Array.from({ length: count }, () => new Server(...ports.splice(0, 3)));
  }

  constructor(port, httpPort, clusterPort) {
    Object.assign(this, { port, httpPort, clusterPort });
    this.address = `127.0.0.1:${port}`;
    this.url = `http://127.0.0.1:${httpPort}/`;
  }

  /** Without `settings`, restarts it with those from before. */
  async start(settings) {
    const defaults = {
      bind: '127.0.0.1',
      port: this.port,
      'metrics-bind': `127.0.0.1:${this.httpPort}`,
      'memcached-port': 0,
      dir: this.#directory,
      maxmemory: '256mb',
      // These depend on the machine that runs the tests.
      'ignore-problems': 'idle-cores uneven-cores overloaded node-degraded disk-full late-ticks',
    };
    this.#flags ??= Object.entries({ ...defaults, ...settings })
      .flatMap(([name, values]) => [values].flat().flatMap((value) => [`--${name}`, String(value)]));
    const child = spawn(process.env.PINION_TEST_SERVER, this.#flags, { stdio: ['ignore', 'ignore', 'pipe'] });
    this.#child = child;
    running.add(child);
    child.on('exit', () => running.delete(child));
    child.stderr.on('data', (text) => (this.#log += text));
    await waitUntil('the server has started', () => !running.has(child) || this.get('api/status'));
    if (!running.has(child)) throw new Error(`the server exited:\n${this.#log}`);
  }

  async get(path) {
    const response = await fetch(this.url + path, { signal: AbortSignal.timeout(WAIT_MS_MAX) });
    if (!response.ok) throw new Error(`${path}: ${response.status} ${await response.text()}`);
    return response.json();
  }

  /** Sends commands, each an array of arguments, on one connection. Returns the raw replies, and throws on an error. */
  async send(...commands) {
    const bulk = (argument) => `$${Buffer.byteLength(String(argument))}\r\n${argument}\r\n`;
    const encode = (command) => `*${command.length}\r\n${command.map(bulk).join('')}`;
    const socket = connect(this.port, '127.0.0.1');
    socket.setTimeout(WAIT_MS_MAX, () => socket.destroy(new Error('no reply')));
    socket.write([...commands, ['QUIT']].map(encode).join(''));
    const replies = Buffer.concat(await socket.toArray()).toString();
    const error = replies.match(/^-[A-Z].*/m);
    if (error) throw new Error(error[0]);
    return replies;
  }

  signal(name) {
    this.#child.kill(name);
  }

  async kill() {
    if (!running.has(this.#child)) return;
    this.signal('SIGKILL');
    await once(this.#child, 'exit');
  }

  async remove() {
    await this.kill();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}
