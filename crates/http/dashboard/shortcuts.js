// Single-key shortcuts. A control declares its key in `aria-keyshortcuts`.

/** The links that open the rows of the page's last table. */
function rowLinks() {
  const rows = [...document.querySelectorAll('main table.list')].at(-1)?.querySelectorAll('tbody tr') ?? [];
  return [...rows].flatMap((row) => row.querySelector('a') ?? []);
}

/** @param {number} step */
function move(step) {
  const links = rowLinks();
  const current = links.findIndex((link) => link.closest('tr')?.contains(document.activeElement));
  links[current < 0 ? 0 : current + step]?.focus();
}

addEventListener('keydown', (event) => {
  const { key, target } = event;
  if (!(target instanceof Element) || event.ctrlKey || event.metaKey || event.altKey || !/^[a-zX/]$/.test(key)) return;
  if (target.closest('input:not([type=checkbox]), textarea, select, dialog')) return;
  const control = document.querySelector(`main [aria-keyshortcuts="${key}"]`);
  if (key === 'j' || key === 'k') move(key === 'j' ? 1 : -1);
  else if (key === 'x' || key === 'X')
    target
      .closest('tr')
      ?.querySelector('input')
      ?.dispatchEvent(new MouseEvent('click', { shiftKey: key === 'X' }));
  else if (control instanceof HTMLInputElement) control.focus();
  else if (control instanceof HTMLElement) control.click();
  else return;
  event.preventDefault();
});

export {};
