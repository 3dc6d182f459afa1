// Shows an unexpected error of the page's scripts, as Viewer does for one of the server.
(() => {
  const show = (error) =>
    error &&
    Quasar.Notify.create({
      message: `This page has failed unexpectedly (${error}). The browser's console has the details.`,
      type: "negative",
      multiLine: true,
      closeBtn: "Close",
      timeout: 0,
    });
  addEventListener("error", (event) => show(event.error));
  addEventListener("unhandledrejection", (event) => show(event.reason));
})();
