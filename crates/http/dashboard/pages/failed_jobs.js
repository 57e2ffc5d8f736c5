// The unresolved failed jobs of one queue. The filter is part of the URL.

import { now } from '../api.js';
import { Act, openDialog } from '../dialog.js';
import { generation, refresh } from '../live.js';
import { Empty, Fault } from '../parts.js';
import { route, to } from '../route.js';
import { count, plural } from '../text.js';
import { html, useEffect, useMemo, useState } from '../ui.js';
import { Causes } from './causes.js';
import { Filter, List, StateTabs } from './messages.js';
import { ExpiredJobs, Resolve } from './resolve.js';
import { Save } from './save.js';
import { useSearch } from './scan.js';
import { Coverage } from './search.js';

/** @typedef {import('./resolve.js').Verb} Verb */

/**
 * Converts the page's URL parameters to an API filter. The URL has a relative period (`period_s`),
 * so that a bookmark stays useful, but the API needs a start time (`since`).
 * @param {URLSearchParams} query
 */
function filterOf(query) {
  const filter = new URLSearchParams(query);
  const since = new Date(now() - Number(query.get('period_s')) * 1_000).toJSON();
  if (query.has('period_s')) filter.set('since', since);
  for (const part of ['state', 'cursor', 'order', 'period_s']) filter.delete(part);
  return filter;
}

/** @param {{name: string, queue?: import('../types.js').Queue}} props */
export function FailedJobsPage({ name, queue }) {
  const { query } = route.value;
  const filter = useMemo(() => filterOf(query), [query, generation.value]);
  const search = new URLSearchParams([...filter, ['state', 'failed']]);
  // A shard that does not count failed jobs also refuses this parameter.
  if (!queue || queue.failed_jobs !== undefined) search.set('unresolved', 'true');
  const { found, problem, isRunning, resume } = useSearch(name, search);
  const messages = found?.messages ?? [];
  const [chosen, setChosen] = useState(/** @type {Map<string, import('../types.js').Message>} */ (new Map()));
  const clear = () => setChosen(new Map());
  useEffect(clear, [query, generation.value]);
  const act = (/** @type {Verb} */ verb) =>
    openDialog(Resolve, { queue: name, verb, ...(chosen.size ? { ids: [...chosen.keys()] } : { filter }) });
  const actOnCause = (/** @type {Verb} */ verb, /** @type {Record<string, string>} */ cause) =>
    openDialog(Resolve, { queue: name, verb, filter: new URLSearchParams(cause) });
  const isFiltered = filter.size > 0;
  const target = chosen.size ? plural(chosen.size, 'selected job') : isFiltered ? 'all matches' : 'all failed jobs';
  const none = queue?.expired_failed_jobs ? 'History has no other failed jobs.' : 'No failed jobs.';
  const nothing = found?.next ? 'No matches so far.' : isFiltered ? 'No matching failed jobs.' : none;
  const isOutdated = found && !found.next && !isFiltered && (queue?.failed_jobs ?? 0) > messages.length;
  return html`<${StateTabs} name=${name} queue=${queue} current="failed" />
    ${queue && html`<${ExpiredJobs} queue=${queue} />`}
    <div>${!isFiltered && html`<${Causes} name=${name} state="failed" total=${queue?.failed_jobs} act=${actOnCause} />`}</div>
    <${Filter} name=${name} tab="failed" asked=${query} messages=${messages} />
    <${Fault} problem=${problem} again=${resume} />
    <div>
      ${isOutdated && html`<p class="health warn">More jobs have failed. <button type="button" class="small" onClick=${refresh}>Show them</button></p>`}
      ${
        messages.length > 0 &&
        html`<div class="bulk">
          <span>Apply to ${target}:</span>
          <${Act} kind="small first" shortcut="r" does=${() => act('retry')}>Retry…<//>
          <${Act} kind="small minor" shortcut="d" does=${() => act('dismiss')}>Dismiss…<//>
          <${Save} name=${name} query=${search} chosen=${[...chosen.values()]} listed=${messages.length} />
          ${chosen.size > 0 && html`<button type="button" class="small" onClick=${clear}>Clear selection</button>`}
        </div>
        <${List} name=${name} state="failed" messages=${messages} chosen=${chosen} choose=${setChosen} />`
      }
      ${found?.messages.length === 0 && !isOutdated && html`<${Empty}><strong>${nothing}</strong> <${Coverage} name=${name} history=${found.history} /><//>`}
      <p class="pages">
        ${isRunning && html`<span role="status">Loading…</span>`}
        ${
          found?.next &&
          !isRunning &&
          html`<span>Showing the newest ${count(messages.length)}.</span>
          <button type="button" class="small" onClick=${resume}>Show more</button>`
        }
        <button type="button" class="small" onClick=${refresh}>Refresh</button>
        <a href=${to(['queues', name, 'search'], { state: 'failed' })}>Include resolved jobs</a>
        <small class="shortcuts">Keys: j and k move, x selects, X selects a range, r retries, d dismisses, / filters</small>
      </p>
    </div>`;
}
