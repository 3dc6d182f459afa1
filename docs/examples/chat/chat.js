// The support desk's chat page. Open it as index.html#customer=NAME&token=TOKEN.
import { Gateway } from "./gateway.js";

const PROBLEMS = {
  401: "Your session has ended. Please sign in again.",
  403: "You do not have access to this conversation.",
  BudgetExceeded: "You have reached this month's limit for the chat.",
};
const find = (selector) => document.querySelector(selector);
const [log, input, button] = ["#log", "input", "button"].map(find);

// A fragment is never sent to a server. The page saves it, and removes it from the address bar.
const session = location.hash
  ? Object.fromEntries(new URLSearchParams(location.hash.slice(1)))
  : JSON.parse(sessionStorage.chat ?? "{}");
const save = (changes) => (sessionStorage.chat = JSON.stringify(Object.assign(session, changes)));
save({ messages: session.messages ?? [] });
history.replaceState(null, "", location.pathname);
addEventListener("hashchange", () => location.reload());

const { customer, token } = session;
const gateway = new Gateway(find("[name=gateway]").content, token, (isRetrying) => {
  find("#status").textContent = isRetrying ? "Reconnecting…" : `Signed in as ${customer}`;
});

function show(messages) {
  while (log.children.length > messages.length) log.lastChild.remove();
  messages.forEach(({ role, content }, index) => {
    const bubble = log.children[index] ?? log.appendChild(document.createElement("p"));
    bubble.className = role;
    // Never use innerHTML here: neither a customer nor a model may write markup.
    if (bubble.textContent !== content) bubble.textContent = content;
  });
}

function report(reason) {
  find("#problem").textContent = PROBLEMS[reason] ?? "Something went wrong. Please try again.";
}

async function streamReply({ text, key }) {
  const before = [...session.messages, { role: "user", content: text }];
  const showParts = (parts) => show([...before, { role: "assistant", content: parts.join("") }]);
  showParts([]);
  const end = await gateway.stream(await gateway.start("chat", { customer, text }, key), showParts);
  if (end.state !== "done") report(end.error?.kind);
}

/** Sends the pending message, if there is one, and then shows the stored conversation. */
async function catchUp() {
  button.disabled = log.ariaBusy = true;
  find("#problem").textContent = "";
  try {
    if (session.pending) await streamReply(session.pending);
    save({ messages: await gateway.query("conversation", { customer }) });
  } catch (error) {
    report(error.status);
    find("#status").textContent = "";
    input.value ||= session.pending?.text ?? "";
  }
  save({ pending: null });
  show(session.messages);
  button.disabled = log.ariaBusy = false;
}

find("form").addEventListener("submit", (event) => {
  event.preventDefault();
  if (!input.value.trim()) return;
  // The key is saved first, so that a reload continues this message and does not send another.
  save({ pending: { text: input.value, key: crypto.randomUUID() } });
  input.value = "";
  catchUp();
});
catchUp();
