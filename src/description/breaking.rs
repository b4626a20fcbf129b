//! Finds the changes of a description that break the consumers of its streams, or the senders of its webhooks.

use super::compare::{Change, compare_rows};
use super::{Case, DataType, Description};
use crate::interface::breaking::includes;

/// Returns a sentence for each breaking change.
pub(crate) fn changes(old: &Description, new: &Description) -> Vec<String> {
    let mut all = Vec::new();
    for (name, readers) in old.readers() {
        let Some((_, new_readers)) = new.readers().find(|(kept, _)| *kept == name) else {
            all.push(format!("{name}: the stream is removed"));
            continue;
        };
        if !includes(new_readers, readers) {
            all.push(format!("{name}: the stream was for {readers}, and is now for {new_readers}"));
        }
        all.extend(change_of_events(old, new, name).map(|change| format!("{name}: {change}")));
    }

    let removed = webhooks(old).filter(|name| webhooks(new).all(|kept| kept != *name));
    all.extend(removed.map(|name| format!("{name}: the webhook is removed")));
    all
}

/// How the events of a stream that both descriptions have break its consumers, if they do.
fn change_of_events(old: &Description, new: &Description, name: &str) -> Option<&'static str> {
    let fits = match (event_type(old, name).zip(event_type(new, name)), old.table(name).zip(new.table(name))) {
        (Some((old, new)), _) => can_read(old, new),
        (_, Some((old, new))) if old.exports_like(new) => can_read(&old.key, &new.key) && can_read(&old.row, &new.row),
        (_, Some(_)) => return Some("the stream begins anew if its table has rows"),
        (None, None) => return Some("the stream begins anew"),
    };
    (!fits).then_some("new events do not fit the stream's former type")
}

/// Returns `None` for the stream of a table.
fn event_type<'a>(description: &'a Description, stream: &str) -> Option<&'a DataType> {
    description.streams.iter().find(|it| it.name == stream).map(|it| &it.data)
}

/// Whether a consumer that knows the old type can read new events. It ignores new fields, but misses removed ones.
fn can_read(old: &DataType, new: &DataType) -> bool {
    match (old, new) {
        (DataType::Any, _) => true,
        (DataType::Option(old), DataType::Option(new)) | (DataType::List(old), DataType::List(new)) => {
            can_read(old, new)
        }
        (DataType::Option(old), _) => can_read(old, new),
        (DataType::Map(old_key, old), DataType::Map(new_key, new)) => can_read(old_key, new_key) && can_read(old, new),
        (DataType::Tuple(old), DataType::Tuple(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| can_read(old, new))
        }
        (DataType::Record(old), DataType::Record(new)) => {
            old.iter().all(|old| new.iter().any(|new| new.name == old.name && can_read(&old.ty, &new.ty)))
        }
        (DataType::Variant(old), DataType::Variant(new)) => {
            new.iter().all(|new| old.iter().any(|old| old.name == new.name && can_read_case(old, new)))
        }
        _ => compare_rows(new, old, "").iter().all(|change| matches!(change, Change::Safe(_))),
    }
}

fn can_read_case(old: &Case, new: &Case) -> bool {
    match (&old.ty, &new.ty) {
        (Some(old), Some(new)) => can_read(old, new),
        (old, new) => old == new,
    }
}

fn webhooks(description: &Description) -> impl Iterator<Item = &String> {
    description.timers.iter().filter(|kind| kind.webhook.is_some()).map(|kind| &kind.name)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(description: Value) -> Description {
        serde_json::from_value(description).unwrap()
    }

    fn sales(readers: &str, fields: &[(&str, Value)]) -> Description {
        let fields: Vec<_> = fields.iter().map(|(name, ty)| json!({ "name": name, "type": ty })).collect();
        parse(json!({ "streams": [{ "name": "sales", "readers": readers, "data": { "record": fields } }] }))
    }

    #[test]
    fn a_stream_can_gain_readers_and_fields_but_not_lose_them() {
        let cents = |ty| ("cents", json!(ty));
        let note = || ("note", json!({ "option": "string" }));
        let old = sales("users", &[cents("u32"), note()]);
        assert!(changes(&old, &sales("anybody", &[cents("u16"), note(), ("id", json!("u64"))])).is_empty());

        let unfit = ["sales: new events do not fit the stream's former type"];
        assert_eq!(changes(&old, &sales("users", &[cents("u64"), note()])), unfit);
        assert_eq!(changes(&old, &sales("users", &[cents("u32")])), unfit);
        assert!(changes(&old, &sales("admins", &[cents("u32"), note()]))[0].contains("the stream was for"));
        assert_eq!(changes(&old, &Description::default()), ["sales: the stream is removed"]);
    }

    #[test]
    fn a_field_is_missed_inside_a_value_that_becomes_required() {
        let buyer = |names: &[&str]| {
            let fields: Vec<_> =
                names.iter().map(|name| json!({ "name": name, "type": { "option": "string" } })).collect();
            json!({ "record": fields })
        };
        let old = sales("users", &[("buyer", json!({ "option": buyer(&["name", "city"]) }))]);
        assert!(changes(&old, &sales("users", &[("buyer", buyer(&["name", "city"]))])).is_empty());
        assert_eq!(changes(&old, &sales("users", &[("buyer", buyer(&["name"]))])).len(), 1);
    }

    #[test]
    fn the_values_of_a_field_can_become_fewer_but_not_more() {
        let paid = |ty| json!({ "name": "paid", "type": ty });
        let narrow_and_wide = [
            (json!({ "variant": [paid("u8")] }), json!({ "variant": [{ "name": "open" }, paid("u8")] })),
            (json!({ "variant": [paid("u8")] }), json!({ "variant": [paid("u16")] })),
            (json!({ "map": ["u8", "u8"] }), json!({ "map": ["u16", "u8"] })),
            (json!({ "map": ["u8", "u8"] }), json!({ "map": ["u8", "u16"] })),
            (json!({ "tuple": ["u8", "u8"] }), json!({ "tuple": ["u8", "u16"] })),
            (json!({ "list": "u8" }), json!({ "list": { "option": "u8" } })),
        ];
        let stream = |ty: &Value| sales("users", &[("value", ty.clone())]);
        for (narrow, wide) in narrow_and_wide {
            assert!(changes(&stream(&wide), &stream(&narrow)).is_empty(), "{wide} to {narrow}");
            assert_eq!(changes(&stream(&narrow), &stream(&wide)).len(), 1, "{narrow} to {wide}");
        }
    }

    #[test]
    fn a_removed_webhook_breaks_its_provider() {
        let old = parse(json!({ "timers": [{ "name": "paid", "data": "unit", "webhook": { "secret": "stripe" } }] }));
        assert!(changes(&old, &old).is_empty());
        assert_eq!(changes(&old, &Description::default()), ["paid: the webhook is removed"]);
    }
}
