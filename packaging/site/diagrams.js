// Draws the diagrams in the colors of mdBook's theme. The plugin's own script looks for the buttons of an older mdBook.
{
  const isDark = () => document.documentElement.matches(".ayu, .coal, .navy");
  const wasDark = isDark();
  const theme = wasDark ? "dark" : "neutral";
  window.mermaid.initialize({ startOnLoad: true, theme, sequence: { actorMargin: 10 } });
  // A diagram replaces its source, so only a reload draws it again.
  new MutationObserver(() => {
    if (isDark() !== wasDark && document.querySelector(".mermaid")) location.reload();
  }).observe(document.documentElement, { attributeFilter: ["class"] });
}
