// The page's beginning: finds the nodes, follows the board, and offers what one can do with it.

import { type Session, Zraft, ZraftError } from "zraft";

import { BoardClient, type Color, type Note } from "./api.js";
import { HEIGHT, NoteView, WIDTH } from "./note.js";

const CLUSTER = "board";

/** Changes wait for so long until the cluster can take them. */
const TIMEOUT_MS = 60_000;
const PAUSE_MS = 500;
/** Between new notes, in pixels. */
const GAP = 20;

function find<T extends HTMLElement>(selector: string): T {
  const found = document.querySelector<T>(selector);
  if (found === null) throw new Error(`the page has no ${selector}`);
  return found;
}

const [connection, problem, board] = [find("#connection"), find("#problem"), find("main")];
const views = new Map<string, NoteView>();
/** The note that the user has just added, and will write in once it is shown. */
let added: string | undefined;

/** The token and the nodes, which the address has behind the #. They do not stay there, since people copy addresses. */
function access(): { token: string | null; nodes: string[] } {
  if (location.hash.includes("token=")) {
    sessionStorage.setItem("access", location.hash.slice(1));
    history.replaceState(null, "", location.pathname);
  }
  const given = new URLSearchParams(sessionStorage.getItem("access") ?? "");
  return { token: given.get("token"), nodes: given.get("nodes")?.split(",") ?? [location.origin] };
}

function say(text: string): void {
  connection.textContent = text;
  connection.hidden = text === "";
}

/** Does something for the user, and says so if it fails. */
async function attempt(work: Promise<unknown>): Promise<void> {
  problem.hidden = true;
  try {
    await work;
  } catch (error) {
    problem.textContent = error instanceof ZraftError ? error.detail : String(error);
    problem.hidden = false;
  }
}

function showNotes(notes: Note[], client: BoardClient): void {
  const ids = new Set(notes.map((note) => String(note.id)));
  for (const [id, view] of views) {
    if (ids.has(id)) continue;
    view.element.remove();
    views.delete(id);
  }
  for (const note of notes) {
    const id = String(note.id);
    let view = views.get(id);
    if (view === undefined) {
      view = new NoteView(note, {
        move: (x, y) => attempt(client.move(note.id, x, y)),
        write: (text) => attempt(client.write(note.id, text)),
        delete: () => attempt(client.delete(note.id)),
      });
      views.set(id, view);
      find("#notes").append(view.element);
    }
    view.show(note);
  }
  focusAdded();
  find("#empty").hidden = notes.length > 0;
}

/** A place in sight without a note, if there is one. */
function freePlace(): [number, number] {
  const [left, top] = [Math.round(board.scrollLeft) + GAP, Math.round(board.scrollTop) + GAP];
  for (let y = top; y + HEIGHT < top + board.clientHeight; y += HEIGHT + GAP) {
    for (let x = left; x + WIDTH < left + board.clientWidth; x += WIDTH + GAP) {
      if (![...views.values()].some((view) => view.isNear(x, y))) return [x, y];
    }
  }
  const shift = GAP * (views.size % 8);
  return [left + shift, top + shift];
}

function focusAdded(): void {
  const view = views.get(added ?? "");
  if (view === undefined) return;
  view.focus();
  added = undefined;
}

function showPeople(people: string[]): void {
  const names = [...new Set(people)].map((name) => {
    const item = document.createElement("li");
    const tabs = people.filter((other) => other === name).length;
    item.textContent = tabs === 1 ? name : `${name} × ${tabs}`;
    return item;
  });
  find("#people").replaceChildren(...names);
}

/** Shows the board as it is, in one session after the other. */
async function follow(zraft: Zraft, client: BoardClient): Promise<void> {
  for (;;) {
    let session: Session | undefined;
    try {
      session = await zraft.session(CLUSTER, {
        onEvent: ({ type }) => say(type === "resumed" ? "" : "The cluster cannot be reached. Changes wait."),
      });
      const inSession = new BoardClient(session);
      await inSession.here();
      say("");
      const show = async <T>(answers: AsyncIterable<T>, answered: (answer: T) => void) => {
        for await (const answer of answers) answered(answer);
      };
      await Promise.all([
        show(inSession.live.notes(), (notes) => showNotes(notes, client)),
        show(inSession.live.people(), showPeople),
      ]);
    } catch (error) {
      session?.close();
      if (error instanceof ZraftError && [401, 403, 404].includes(error.status)) return say(error.detail);
      say("Connecting again…");
    }
    await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
  }
}

const { token, nodes } = access();
if (token === null) {
  say("Open the whole address that `zraft dev` has printed: it lets you in.");
} else {
  const zraft = new Zraft({ nodes, token, timeoutMs: TIMEOUT_MS });
  const client = new BoardClient(zraft.cluster(CLUSTER));
  for (const button of document.querySelectorAll<HTMLElement>(".add")) {
    button.addEventListener("click", () => {
      const [x, y] = freePlace();
      const adding = client.add("", button.dataset.color as Color, x, y);
      const write = (id: Note["id"]) => {
        added = String(id);
        focusAdded();
      };
      attempt(adding.then(write));
    });
  }
  find("#undo").addEventListener("click", () => attempt(client.undo()));
  document.addEventListener("keydown", (event) => {
    const isUndo = event.key === "z" && (event.ctrlKey || event.metaKey) && !event.shiftKey;
    // In a text, the browser takes back typing.
    if (!isUndo || event.target instanceof HTMLTextAreaElement) return;
    event.preventDefault();
    attempt(client.undo());
  });
  // The browser then asks whether to leave.
  addEventListener("beforeunload", (event) => {
    if ([...views.values()].some((view) => view.isUnsaved)) event.preventDefault();
  });
  follow(zraft, client);
}
