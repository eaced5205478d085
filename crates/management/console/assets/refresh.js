// Refreshes each element that has a `data-source` every few seconds, and shows a warning when the node stops responding.
//
// Only changed DOM nodes are updated, so text selection, scroll position and keyboard focus are preserved.
'use strict';
(() => {
  const stale = document.querySelector('#stale');
  const every = 3000;
  const timeout = 6000;
  let answered = new Date();

  // Identifies a DOM node across refreshes. `data-key` distinguishes the items of a list.
  const identity = (node) => `${node.nodeName} ${node.dataset?.key ?? node.getAttribute?.('href') ?? ''}`;

  // Replaces only the middle part that differs, so a selection outside it is preserved.
  const rewrite = (text, wanted) => {
    const old = text.data;
    const most = Math.min(old.length, wanted.length);
    let start = 0;
    while (start < most && old[start] === wanted[start]) start += 1;
    let end = 0;
    while (end < most - start && old[old.length - 1 - end] === wanted[wanted.length - 1 - end]) end += 1;
    text.replaceData(start, old.length - start - end, wanted.slice(start, wanted.length - end));
  };

  // Updates `shown` to equal `wanted`, moving nodes out of `wanted`.
  const become = (shown, wanted) => {
    if (shown.isEqualNode(wanted)) return;
    if (shown.nodeType !== Node.ELEMENT_NODE) return rewrite(shown, wanted.data);
    for (const { name } of [...shown.attributes]) if (!wanted.hasAttribute(name)) shown.removeAttribute(name);
    for (const { name, value } of wanted.attributes) {
      if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
    }
    // A chart's content belongs to charts.js.
    if (shown.matches('.chart')) return;
    let next = shown.firstChild;
    const removeUntil = (end) => {
      while (next !== end) {
        const gone = next;
        next = gone.nextSibling;
        gone.remove();
      }
    };
    for (const child of [...wanted.childNodes]) {
      let same = next;
      while (same && identity(same) !== identity(child)) same = same.nextSibling;
      if (same) {
        removeUntil(same);
        next = same.nextSibling;
        become(same, child);
      } else {
        shown.insertBefore(child, next);
      }
    }
    removeUntil(null);
  };

  // A refresh must not disturb a form that is being filled in or sent.
  const isInUse = (part) => part.querySelector('dialog[open], form[aria-busy]');

  const refresh = async (part) => {
    if (isInUse(part)) return;
    const answer = await fetch(part.dataset.source, { cache: 'no-store', signal: AbortSignal.timeout(timeout) });
    // The session has expired: reloading redirects to the sign-in page.
    if (answer.status === 401) return location.reload();
    // The page's subject was deleted or renamed.
    if (answer.status === 404) return location.reload();
    if (!answer.ok) throw new Error(answer.status);
    const wanted = part.cloneNode(false);
    wanted.innerHTML = await answer.text();
    if (isInUse(part)) return;
    document.dispatchEvent(new CustomEvent('gemel:fetched', { detail: wanted }));
    become(part, wanted);
    document.dispatchEvent(new CustomEvent('gemel:refreshed'));
  };

  let isRunning = false;
  const refreshAll = async () => {
    if (document.hidden || isRunning) return;
    isRunning = true;
    try {
      await Promise.all([...document.querySelectorAll('[data-source]')].map(refresh));
      answered = new Date();
      stale.hidden = true;
    } catch {
      stale.hidden = false;
      stale.querySelector('time').textContent = answered.toLocaleTimeString();
    }
    isRunning = false;
  };
  setInterval(refreshAll, every);
  document.addEventListener('visibilitychange', refreshAll);
})();
