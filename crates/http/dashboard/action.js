// Performs every write of the dashboard. No other module can: ESLint allows only this one to import `request`.
//
// An action reads its subject when it starts, and the page shows what will change. The action then submits the
// version or selection that it has read, blocks until the response arrives, and reports that response.

import { MAY_HAVE_ACTED, Problem, problemOf, request } from './api.js';
import { Act, Dialog, closeDialog, reopenDialog } from './dialog.js';
import { refresh } from './live.js';
import { Fault, notify } from './parts.js';
import { go } from './route.js';
import { token } from './token.js';
import { html, useEffect, useLayoutEffect, useRef, useState } from './ui.js';
import { inFormWords } from './wording.js';

/** @typedef {import('./parts.js').Content} Content */

/**
 * @typedef {object} Condition
 * @property {number} [version] The subject must still have this version.
 * @property {string} [ifTaken] The subject must not exist yet. This is the refusal if it does.
 * @property {boolean} [withoutKey] The route refuses an idempotency key, because it cannot recognize a repeat.
 */

/** @typedef {(method: string, path: string, options?: import('./api.js').Options & Condition) => Promise<any>} Write */

/**
 * @typedef {object} Attempt
 * @property {Write} write
 * @property {boolean} wasLost Whether an earlier attempt may have taken effect without a response.
 * @property {() => boolean} isStopped Whether an action of several requests must end.
 */

/**
 * What the response has said.
 * @typedef {object} Result
 * @property {string} [notice] The status notice when the action ends.
 * @property {{title: string, content: Content, isLocked?: boolean}} [report] Shown in the dialog before it ends.
 * @property {string} [next] The address of the page to show afterwards.
 */

/**
 * @template Subject
 * @typedef {object} Action
 * @property {Subject} [subject] Undefined until it has been read.
 * @property {Problem} [problem]
 * @property {Result} [result]
 * @property {boolean} isBusy
 * @property {boolean} wasLost
 * @property {boolean} isOutdated Whether the node has refused the write because the subject has changed.
 * @property {() => Promise<void>} run
 * @property {() => void} stop
 * @property {() => void} end
 * @property {() => void} clear Hides the problem.
 */

/** After these problems, a write may or may not have taken effect. */
const UNKNOWN_OUTCOMES = ['unanswered', 'outcome_unknown', 'internal_error'];

/** After these problems, the subject must be read again. A selection expires after an hour. */
const OUTDATED = ['conflict', 'outdated', 'selection_needed'];

/**
 * Sends a request that changes nothing, although its method is not GET.
 * @param {string} method
 * @param {string} path
 * @param {import('./api.js').Options & {json?: any}} options
 */
export function preview(method, path, options) {
  const isHarmless = /\/(selections|preview)$|\?dry_run=true$/.test(path) || options.json?.dry_run === true;
  if (!isHarmless) throw new Error(`${method} ${path} is a write`);
  return request(method, path, { ...options, isRead: true });
}

function idempotencyKey() {
  // `randomUUID` requires HTTPS.
  return Array.from(crypto.getRandomValues(new Uint32Array(4)), (word) => word.toString(36)).join('-');
}

/**
 * Sends one write. A write whose response was lost is repeated with the same idempotency key.
 * @param {Map<string, string>} lost The keys of such writes.
 * @param {Parameters<Write>} parameters
 */
async function send(lost, ...[method, path, { version, ifTaken, withoutKey, ...options } = {}]) {
  const content = JSON.stringify([method, path, options.json, options.text]);
  const key = lost.get(content) ?? idempotencyKey();
  const headers = {
    ...(!withoutKey && { 'idempotency-key': key }),
    ...(version !== undefined && { 'if-match': `"${version}"` }),
    ...(ifTaken && { 'if-none-match': '*' }),
  };
  try {
    return await request(method, path, { ...options, headers });
  } catch (error) {
    let problem = problemOf(error);
    if (ifTaken && problem.code === 'conflict' && !problem.field)
      problem = new Problem({ ...problem, title: 'Nothing was changed', detail: ifTaken });
    if (UNKNOWN_OUTCOMES.includes(problem.code)) {
      lost.set(content, key);
      // The node advises retrying on any node, but the page of another node would not have this key.
      const cause = problem.code === 'internal_error' ? `${problem.detail}. ` : '';
      throw new Problem({ ...problem, detail: cause + MAY_HAVE_ACTED });
    }
    if (method === 'DELETE' && problem.status === 404 && lost.has(content)) return null;
    // The earlier attempt may be the cause of this problem. Or an outage says that the request had no effect.
    const mayMislead = [404, 409].includes(problem.status) || problem.status >= 429;
    if (lost.size === 0 || !mayMislead) throw problem;
    const detail = `${problem.detail}. Your earlier attempt, whose response was lost, may have taken effect.`;
    throw new Problem({ ...problem, detail });
  }
}

/**
 * @template [Subject=true]
 * @param {object} steps
 * @param {(signal: AbortSignal) => Promise<Subject>} [steps.read] Runs once, when the component appears.
 * @param {(attempt: Attempt, subject: Subject) => Promise<Result | undefined>} steps.submit
 * Returns nothing if it needs another confirmation.
 * @returns {Action<Subject>}
 */
export function useAction({ read, submit }) {
  const [subject, setSubject] = useState(/** @type {Subject | undefined} */ (read ? undefined : true));
  const [state, setState] = useState(/** @type {{isBusy?: boolean, problem?: Problem, result?: Result}} */ ({}));
  // State would change only with the next render, which can come after a second click.
  const own = useRef({ isBusy: false, isStopped: false, lost: new Map() }).current;
  useEffect(() => {
    const reading = new AbortController();
    read?.(reading.signal).then(setSubject, (error) => setState({ problem: problemOf(error) }));
    return () => {
      reading.abort();
      own.isStopped = true;
    };
  }, []);
  const end = (/** @type {Result | undefined} */ result) => {
    if (result?.notice) notify(result.notice);
    if (result?.next) go(result.next);
    refresh();
  };
  const run = async () => {
    if (own.isBusy || subject === undefined) return;
    own.isBusy = true;
    own.isStopped = false;
    setState({ isBusy: true });
    // An earlier success could cover this action's refusal.
    notify('');
    const signedIn = token.value;
    /** @type {Write} */
    const write = (...parameters) => send(own.lost, ...parameters);
    try {
      const result = await submit({ write, wasLost: own.lost.size > 0, isStopped: () => own.isStopped }, subject);
      setState({ result });
      if (result) own.lost.clear();
      if (result && !result.report && token.value === signedIn) end(result);
    } catch (error) {
      setState({ problem: inFormWords(problemOf(error)) });
      refresh();
    }
    own.isBusy = false;
  };
  return {
    ...state,
    subject,
    isBusy: Boolean(state.isBusy),
    wasLost: own.lost.size > 0,
    isOutdated: Boolean(read) && OUTDATED.includes(state.problem?.code ?? ''),
    run,
    stop: () => void (own.isStopped = true),
    end: () => end(state.result),
    clear: () => setState((old) => ({ ...old, problem: undefined })),
  };
}

/** The problem of a write that the dashboard refuses, because its subject has changed. @param {string} detail */
export const outdated = (detail) => new Problem({ code: 'outdated', title: 'Nothing was changed', detail });

/** The problem of a write that the node would refuse, or would not carry out. @param {string} detail */
export const refused = (detail) => new Problem({ code: 'refused', title: 'Nothing was changed', detail });

/**
 * The dialog of an action. It shows `children` once the subject has been read.
 * @param {object} props
 * @param {Action<unknown>} props.action
 * @param {string} props.title
 * @param {string} [props.label] The text of the button that submits. Without one, there is nothing left to do.
 * @param {string} [props.kind] The class of that button.
 * @param {boolean} [props.disabled]
 * @param {boolean} [props.canStop] Whether the action takes several requests.
 * @param {Content} [props.remedy] A button that removes the cause of the problem.
 * @param {Content} [props.children]
 */
export function ActionDialog({ action, title, label, kind = 'first', disabled, canStop, remedy, children }) {
  const { subject, problem, result, isBusy } = action;
  useLayoutEffect(() => void (result && !result.report && closeDialog()), [result]);
  // In a long form, the problem appears below the visible part.
  const buttons = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => void (problem && buttons.current?.scrollIntoView({ block: 'nearest' })), [problem]);
  const end = () => {
    closeDialog();
    action.end();
  };
  if (result?.report) {
    const { content, ...report } = result.report;
    // A second Enter must not close a report that cannot be shown again.
    return html`<${Dialog} ...${report} step="report" close=${end}>
      ${content}
      <div class="buttons"><button type="button" class="first" autofocus=${!report.isLocked} onClick=${end}>${report.isLocked ? 'Done' : 'Close'}</button></div>
    <//>`;
  }
  const isRead = subject !== undefined;
  // If there is nothing to do, the page behind the dialog is out of date.
  const close = isRead && !label ? end : closeDialog;
  const onSubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    if (label && !disabled) void action.run();
  };
  // A disabled button would lose the focus, so a busy one has `aria-disabled`. Cancel gets the focus unless a field does.
  return html`<${Dialog} title=${title} step=${remedy ? 'remedy' : isRead ? 'confirm' : 'read'} close=${close} isLocked=${isBusy}>
    <form onSubmit=${onSubmit} aria-busy=${isBusy}>
      <div>${isRead ? children : !problem && html`<p role="status">Loading…</p>`}</div>
      <${Fault} problem=${problem} again=${!isRead && reopenDialog} />
      <div class="buttons" ref=${buttons}>
        ${remedy}
        ${isRead && action.isOutdated && html`<button type="button" onClick=${reopenDialog}>Reload and start again</button>`}
        <button type="button" autofocus disabled=${isBusy && !canStop} onClick=${isBusy ? action.stop : close}>
          ${isBusy && canStop ? 'Stop' : isRead && !label ? 'Close' : 'Cancel'}
        </button>
        ${isRead && label && html`<button class=${kind} disabled=${disabled || problem?.code === 'outdated'} aria-disabled=${isBusy}>${label}</button>`}
      </div>
    </form>
  <//>`;
}

/**
 * An action that needs no confirmation. It takes the props of `Act`.
 * @param {{submit: (attempt: Attempt) => Promise<Result>}} props
 */
export function ActionButton({ submit, ...button }) {
  const { run, isBusy, problem } = useAction({ submit });
  useLayoutEffect(() => void (problem && notify(`${problem.title}: ${problem.detail}`)), [problem]);
  return html`<${Act} ...${button} isBusy=${isBusy} does=${run} />`;
}

/**
 * The values of a form. A field that the user has not touched has its value in `initial`.
 * @template {Record<string, string>} Values
 * @param {Values} initial
 * @returns {[Values, (name: keyof Values) => object]} The values, and a function that returns the props of a field.
 */
export function useFields(initial) {
  const [edits, setEdits] = useState(/** @type {Partial<Values>} */ ({}));
  const values = { ...initial, ...edits };
  const field = (/** @type {keyof Values} */ name) => ({
    name,
    value: values[name],
    onInput: (/** @type {any} */ { target: { value } }) => setEdits((old) => ({ ...old, [name]: value })),
  });
  return [values, field];
}
