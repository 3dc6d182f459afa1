// Calls skills and reads their streams through `mesh gateway`, and retries when a connection fails.

const SILENCE_MS = 45_000; // The gateway sends a comment on an idle stream more often than this.
const LONGEST_PAUSE_S = 8;

export class Problem extends Error {
  constructor(status, retryAfter = 0) {
    super(`The gateway answered with status ${status}.`);
    Object.assign(this, { status, retryAfter });
  }
}

export class Gateway {
  /** `onRetrying` is called with true when a request has failed, and with false when one works. */
  constructor(url, token, onRetrying) {
    Object.assign(this, { url, token, onRetrying });
  }

  /** Returns the result of a skill that is safe to call twice. */
  async query(skill, inputs) {
    return this.#retry(async () => {
      const { state, result } = await this.#post(skill, inputs, {});
      if (state !== "done") throw new Problem(504);
      return result;
    });
  }

  /** Starts a task and returns its id. With the same key, it is always the same task. */
  async start(skill, inputs, key) {
    const headers = { "Idempotency-Key": key, Prefer: "respond-async" };
    return (await this.#retry(() => this.#post(skill, inputs, headers))).task;
  }

  /** Calls `show` with all parts so far whenever they change, and returns how the task ended. */
  async stream(task, show) {
    const parts = [];
    const headers = {};
    return this.#retry(async () => {
      for await (const { event, id, data } of this.#events(`/v1/tasks/${task}/stream`, headers)) {
        if (event === "end") return data;
        if (event === "problem") throw new Problem(data.status);
        if (event === "part") parts.push(data.part);
        if (event === "rewind") parts.length = data.number; // A retry has replaced the later parts.
        if (id) headers["Last-Event-ID"] = id;
        show(parts);
      }
      throw new Error("The stream was cut off.");
    });
  }

  async *#events(path, headers) {
    const connection = new AbortController();
    const watch = () => setTimeout(() => connection.abort(), SILENCE_MS);
    let timer = watch();
    try {
      const response = await this.#fetch(path, headers, { signal: connection.signal });
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      for (let rest = "", chunk; !(chunk = await reader.read()).done; ) {
        clearTimeout(timer);
        timer = watch();
        const blocks = (rest + chunk.value).split(/\r?\n\r?\n/);
        rest = blocks.pop();
        for (const block of blocks) {
          const fields = Object.fromEntries(block.split(/\r?\n/).map((it) => it.split(/: ?(.*)/s)));
          if (fields.data) yield { ...fields, data: JSON.parse(fields.data) };
        }
      }
    } finally {
      clearTimeout(timer);
      connection.abort();
    }
  }

  async #post(skill, inputs, headers) {
    const response = await this.#fetch(
      `/v1/skills/${skill}`,
      { ...headers, "Content-Type": "application/json" },
      { method: "POST", body: JSON.stringify(inputs), signal: AbortSignal.timeout(SILENCE_MS) },
    );
    return response.json();
  }

  async #fetch(path, headers, options) {
    const response = await fetch(this.url + path, {
      ...options,
      headers: { ...headers, Authorization: `Bearer ${this.token}` },
    });
    if (!response.ok) throw new Problem(response.status, +response.headers.get("Retry-After"));
    this.onRetrying(false);
    return response;
  }

  async #retry(attempt) {
    for (let pause = 0.5; ; pause = Math.min(2 * pause, LONGEST_PAUSE_S)) {
      try {
        return await attempt();
      } catch (error) {
        if (error instanceof Problem && error.status < 500 && error.status !== 429) throw error;
        this.onRetrying(true);
        const seconds = (error.retryAfter || pause) * (1 + Math.random() / 2);
        await new Promise((resolve) => setTimeout(resolve, 1000 * seconds));
      }
    }
  }
}
