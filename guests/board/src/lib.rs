//! A board of notes for several people: the whole server of the page in `page/`. Its interface is `wit/board.wit`.

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use zraft_service::{Lifetime, Table, context};

zraft_service::service!(Board);

use exports::demo::board::api::{Color, Guest, Note};

const MAX_NOTES: usize = 500;
const MAX_CHARS: usize = 1_000;
const MAX_X: u32 = 1_800;
const MAX_Y: u32 = 1_200;

/// Changes that one user can take back.
const MAX_CHANGES: usize = 50;
const CHANGE_LIFETIME_MS: u64 = 24 * 3_600_000;

zraft_service::describe! {
    const NOTES: Table<u64, Note> = Table::new("notes");
    /// The changes of each user, by their place in the log.
    const CHANGES: Table<(String, u64), Change> = Table::new("changes");
    /// The name of the user of each session.
    const PRESENT: Table<u64, String> = Table::new("present");

    query notes: users;
    command add: users;
    command move_: users;
    command write: users;
    command delete: users;
    command undo: users;
    ephemeral command here: users;
    query people: users;
}

/// What a user has done to a note. Without `before` it was added, without `after` deleted.
#[derive(Debug, Serialize, Deserialize)]
struct Change {
    id: u64,
    before: Option<Note>,
    after: Option<Note>,
}

/// The caller's name. Administrators have none, and no client can have this one.
fn user() -> String {
    context::user().unwrap_or_else(|| "(administrator)".to_owned())
}

/// Changes a note so that the caller can take it back.
fn change(id: u64, before: Option<Note>, after: Option<Note>) {
    if before == after {
        return;
    }
    set(id, after.as_ref());
    let (user, until) = (user(), Lifetime::Until(context::now_ms() + CHANGE_LIFETIME_MS));
    if CHANGES.prefix((&user,)).count() >= MAX_CHANGES
        && let Some((oldest, _)) = CHANGES.prefix((&user,)).next()
    {
        CHANGES.remove(&oldest);
    }
    let is_kept = CHANGES.put_for((&user, context::index()), &Change { id, before, after }, until);
    assert!(is_kept, "its time has not passed");
}

fn set(id: u64, note: Option<&Note>) {
    match note {
        Some(note) => NOTES.put(id, note),
        None => NOTES.remove(id),
    }
}

fn find(id: u64) -> Result<Note, String> {
    NOTES.get(id).ok_or_else(|| "somebody has deleted this note".to_owned())
}

fn check_text(text: &str) -> Result<(), String> {
    let is_short = text.chars().nth(MAX_CHARS).is_none();
    is_short.then_some(()).ok_or_else(|| format!("a note has at most {MAX_CHARS} characters"))
}

fn check_room() -> Result<(), String> {
    let has_room = NOTES.iter().count() < MAX_NOTES;
    has_room.then_some(()).ok_or_else(|| format!("the board has room for {MAX_NOTES} notes: delete some"))
}

struct Board;

impl Guest for Board {
    fn notes() -> Vec<Note> {
        NOTES.iter().map(|(_, note)| note).collect()
    }

    fn add(text: String, color: Color, x: u32, y: u32) -> Result<u64, String> {
        check_text(&text)?;
        check_room()?;
        let id = context::index();
        let note = Note { id, text, color, x: x.min(MAX_X), y: y.min(MAX_Y), author: user() };
        change(id, None, Some(note));
        Ok(id)
    }

    fn move_(id: u64, x: u32, y: u32) -> Result<(), String> {
        let before = find(id)?;
        let after = Note { x: x.min(MAX_X), y: y.min(MAX_Y), ..before.clone() };
        change(id, Some(before), Some(after));
        Ok(())
    }

    fn write(id: u64, text: String) -> Result<(), String> {
        check_text(&text)?;
        let before = find(id)?;
        let after = Note { text, ..before.clone() };
        change(id, Some(before), Some(after));
        Ok(())
    }

    fn delete(id: u64) -> Result<(), String> {
        let before = find(id)?;
        change(id, Some(before), None);
        Ok(())
    }

    fn undo() -> Result<(), String> {
        for (key, change) in CHANGES.prefix((&user(),)).rev() {
            CHANGES.remove(&key);
            // Otherwise somebody else would lose a change.
            if NOTES.get(change.id) == change.after {
                if change.after.is_none() {
                    check_room()?;
                }
                set(change.id, change.before.as_ref());
                return Ok(());
            }
        }
        Err("there is nothing to undo".to_owned())
    }

    fn here() -> Result<(), String> {
        let session = context::session().ok_or("only clients with a session can be present")?;
        let is_there = PRESENT.put_for(session, &user(), Lifetime::Session(session));
        is_there.then_some(()).ok_or("the session has ended".to_owned())
    }

    fn people() -> Vec<String> {
        let mut people: Vec<_> = PRESENT.iter().map(|(_, user)| user).collect();
        people.sort_unstable();
        people
    }
}
