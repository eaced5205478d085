// What the pages gain from JavaScript: the theme switch, local times, modal dialogs, selection and copying.
'use strict';
(() => {
  const root = document.documentElement;
  if (localStorage.theme) root.dataset.theme = localStorage.theme;
  const all = (css, within = document) => [...within.querySelectorAll(css)];

  const toggleTheme = () => {
    const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
    const theme = (root.dataset.theme ?? system) === 'dark' ? 'light' : 'dark';
    root.dataset.theme = theme;
    // Choosing the system's theme means following the system again.
    if (theme === system) localStorage.removeItem('theme');
    else localStorage.theme = theme;
  };

  const two = (number) => String(number).padStart(2, '0');
  const offsetAt = (date) => {
    const minutes = Math.abs(date.getTimezoneOffset());
    return `${date.getTimezoneOffset() > 0 ? '-' : '+'}${two(Math.floor(minutes / 60))}:${two(minutes % 60)}`;
  };
  const localize = (within) => {
    for (const time of all('time[datetime$=Z]', within)) {
      const at = new Date(time.dateTime);
      time.title = time.dateTime;
      time.textContent = `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())} `
        + `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())} ${offsetAt(at).replace('+00:00', 'UTC')}`;
    }
    for (const zone of all('.zone', within)) zone.textContent = Intl.DateTimeFormat().resolvedOptions().timeZone;
    for (const control of all('#theme, [data-copy], [data-select-all]', within)) control.hidden = false;
  };

  // Bulk actions need a selection.
  const updateSelection = () => {
    const isEmpty = !document.querySelector('[name=selected]:checked');
    for (const button of all('button[name=bulk]')) button.disabled = isEmpty;
  };

  const copy = async (button) => {
    const text = document.getElementById(button.dataset.copy);
    getSelection().selectAllChildren(text);
    // Without TLS there is no clipboard, and the text stays selected.
    await navigator.clipboard?.writeText(text.textContent);
  };

  document.addEventListener('DOMContentLoaded', () => {
    localize(document);
    updateSelection();
    for (const dialog of all('dialog[open]')) {
      dialog.close();
      dialog.showModal();
    }
  });
  document.addEventListener('gemel:fetched', ({ detail }) => {
    localize(detail);
    // A row that changes its place is replaced by the fetched one.
    const selected = new Set(all('[name=selected]:checked').map((box) => box.value));
    for (const box of all('[name=selected]', detail)) box.checked = selected.has(box.value);
  });
  document.addEventListener('gemel:refreshed', updateSelection);
  // A cancelled dialog must not open again with its confirmation typed. One that the page has just made modal is open.
  document.addEventListener('close', ({ target }) => {
    if (!target.open) target.querySelector('form')?.reset();
  }, true);
  document.addEventListener('change', ({ target }) => {
    if (target.matches('[data-select-all]')) for (const box of all('[name=selected]')) box.checked = target.checked;
    updateSelection();
  });
  document.addEventListener('click', ({ target }) => {
    const button = target.closest('button');
    if (button?.id === 'theme') toggleTheme();
    if (button?.dataset.copy) copy(button);
    // For browsers that do not know the `command` attribute.
    if (button?.hasAttribute('commandfor') && !('command' in button)) {
      document.getElementById(button.getAttribute('commandfor')).showModal();
    }
  });
  // A call may take seconds. Show that it runs, and do not send it twice.
  document.addEventListener('submit', (event) => {
    const { target: form, submitter } = event;
    if (form.getAttribute('method') !== 'post' || submitter?.formMethod === 'dialog') return;
    // A download does not replace the page.
    if (form.getAttribute('action').startsWith('/download/')) return form.closest('dialog')?.close();
    if (form.ariaBusy === 'true') event.preventDefault();
    form.ariaBusy = 'true';
  });
  addEventListener('pageshow', () => all('form[aria-busy]').forEach((form) => form.removeAttribute('aria-busy')));
  // Add the offset that applies at the typed time.
  document.addEventListener('formdata', ({ target, formData }) => {
    for (const { name, value } of all('[type=datetime-local]', target).filter((field) => field.value)) {
      formData.set(name, `${value.padEnd(19, ':00').slice(0, 19)}${offsetAt(new Date(value))}`);
    }
  }, true);
})();
