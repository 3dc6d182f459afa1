// What a tab does when it loses its connection. The server's half is tabs.py.
//
// - Nothing is queued for later. A click that arrived minutes late would surprise its owner.
// - After a reconnection, every field that was typed into tells the server its text again.
// - The page does not reload itself while that would erase typed text.
//
// Components hear of this through the window's events "reconnected" and "forgotten".
addEventListener("DOMContentLoaded", () => {
  const { socket } = window;
  const typedInto = new Set();
  const fields = () => Array.from(typedInto).filter((field) => field.isConnected);
  const popup = document.getElementById("popup");

  const wouldLoseText = () => {
    const inAddress = Array.from(new URLSearchParams(location.search).values());
    return fields().some(({ value }) => value && !inAddress.includes(value));
  };

  const note = ({ target }) => {
    if (target.matches("textarea, input:not([type=checkbox])")) typedInto.add(target);
  };

  const tellAgain = () => {
    for (const field of fields()) {
      const input = getElement(field);
      if (input?.inputValue !== undefined) input.$emit("update:value", input.inputValue);
      else if (field.type === "datetime-local") field.dispatchEvent(new Event("change"));
    }
    dispatchEvent(new Event("reconnected"));
  };

  const emit = socket.emit.bind(socket);
  socket.emit = (...message) => (socket.connected ? emit(...message) : socket);
  socket.on("disconnect", () => (socket.sendBuffer = []));
  socket.on("connect", tellAgain);

  // NiceGUI's listener reloads the page if the server has forgotten it, or does not answer.
  const reloaders = [...socket.listeners("connect_error")];
  socket.off("connect_error").on("connect_error", (error) => {
    const isForgotten = !socket.active;
    if (isForgotten) dispatchEvent(new Event("forgotten"));
    Vue.nextTick(() => {
      if (!wouldLoseText()) {
        reloaders.forEach((reloader) => reloader(error));
        return;
      }
      popup.lastElementChild.textContent = isForgotten
        ? "The server no longer knows this page. Copy what you have typed, and reload."
        : "What you have typed stays here. If mesh ui was restarted, copy it, and reload.";
    });
  });

  popup.setAttribute("role", "alert");
  addEventListener("input", note, true);
  addEventListener("pagehide", () => emitEvent("closed"));
});
