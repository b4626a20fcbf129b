//! Generates an OpenAPI 3.1 document for a service's HTTP API.

use serde_json::{Map, Value as Json, json};

use super::escape::comment_lines;
use super::names::{NamedTypes, Names, camel_case, own_name};
use super::{rule_as_text, schema};
use crate::access::{Callers, FunctionKind, FunctionRule};
use crate::interface::{Function, Interface, QueryStyle, Type};

const DESCRIPTION: &str = "Any node that has a peer of the cluster answers. Integers of 64 bits are strings in answers \
     if they are above 2^53 - 1 in size, since many readers of JSON would lose digits. Bytes are in base64.";

/// Up to 128 ASCII characters, optionally quoted.
const IDEMPOTENCY_KEY: &str = r#"^(?:[!#-~](?:[ -~]{0,126}[!-~])?|"[ -~]{1,128}")$"#;

/// Describes string parameters in a query string, where a node also accepts JSON. A schema cannot express this.
const STRING_IN_QUERY: &str = "A value in double quotes is read as a JSON string, and null leaves an optional argument \
     out. To pass arbitrary strings, encode them as JSON, or use POST.";

/// Describes parameters that are lists of strings in a query string.
const STRINGS_IN_QUERY: &str = "A single value that is a JSON array is read as the whole list. To pass arbitrary strings, \
     send such an array, or use POST.";

const PROBLEM: &str = "application/problem+json";

/// The errors that every route can return.
const PROBLEMS: [(&str, &str, &str); 12] = [
    ("400", "BadRequest", "The arguments are not those of the function, or a header is wrong."),
    ("401", "Unauthorized", "The token is invalid, or the call needs a token or a client certificate."),
    ("403", "Forbidden", "The function is for other callers, or the access list of the cluster does not allow it."),
    ("404", "NotFound", "The node has no such cluster, or the service no such function."),
    ("408", "BodyTimeout", "The body did not arrive in time."),
    (
        "409",
        "Conflict",
        "A unique index has the key already, the function has changed, or the idempotency key was reused.",
    ),
    ("413", "TooLarge", "The arguments are too large."),
    ("429", "TooManyRequests", "The client has too much open at a time. Try again later."),
    ("500", "Failed", "The function has failed, and nothing was written."),
    ("502", "BadAnswer", "The answer cannot be read."),
    ("503", "Unavailable", "The cluster cannot answer now. Try again later."),
    ("504", "Timeout", "There was no answer in time. A call may have been applied, or may still be."),
];

/// Describes the functions of a service in an OpenAPI 3.1 document, for any cluster that runs it.
#[must_use]
pub fn openapi(interface: &Interface) -> Json {
    document(interface, json!({ "type": "string" }))
}

/// Describes the functions of a service in an OpenAPI 3.1 document, for this cluster alone.
#[must_use]
pub fn openapi_of_cluster(interface: &Interface, cluster: &str) -> Json {
    document(interface, json!({ "type": "string", "enum": [cluster], "default": cluster }))
}

fn document(interface: &Interface, cluster: Json) -> Json {
    let mut names = Names::new(&["Problem"]);
    let types = NamedTypes::new(interface, &mut names, own_name);
    let mut schemas: Map<_, _> = types
        .in_order
        .iter()
        .filter_map(|ty| Some((types.get(ty)?.to_owned(), schema::definition(ty, &types))))
        .collect();
    schemas.insert("Problem".to_owned(), problem());
    let responses: Map<_, _> =
        PROBLEMS.iter().map(|(_, name, text)| ((*name).to_owned(), refusal(name, text))).collect();
    json!({
        "openapi": "3.1.0",
        "info": { "title": interface.package, "version": version(interface), "description": DESCRIPTION },
        "servers": [{ "url": "/" }],
        "security": [{ "token": [] }, { "certificate": [] }],
        "tags": [
            { "name": "call", "description": "Functions as commands, which can write." },
            { "name": "query", "description": "Functions as queries, which cannot write." },
        ],
        "paths": paths(interface, &types),
        "components": {
            "schemas": schemas,
            "responses": responses,
            "parameters": {
                "Cluster": {
                    "name": "cluster", "in": "path", "required": true, "schema": cluster,
                    "description": "The name of the cluster's peer on the node that is asked.",
                },
                "IdempotencyKey": {
                    "name": "Idempotency-Key", "in": "header",
                    "schema": { "type": "string", "pattern": IDEMPOTENCY_KEY },
                    "description": "The same call with the same key runs once within ten minutes, and gets the first \
                                    answer again. Choose a new key for each command.",
                },
                "Timeout": {
                    "name": "Zraft-Timeout-Ms", "in": "header",
                    "schema": { "type": "integer", "minimum": 1, "maximum": 10_000, "default": 10_000 },
                    "description": "How long to wait for the answer.",
                },
            },
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "bearerFormat": "JWT" },
                "certificate": { "type": "mutualTLS", "description": "A certificate of the cluster's authority." },
            },
        },
    })
}

/// Returns a version string that changes whenever the type or the rule of a function does.
fn version(interface: &Interface) -> String {
    let digest = |(name, function): (&String, &Function)| {
        format!("{name} {:016x}{}\n", function.digest(), interface.rule(name).map(rule_as_text).unwrap_or_default())
    };
    let digests: String = interface.callable().map(digest).collect();
    format!("{:016x}", twox_hash::XxHash3_64::oneshot(digests.as_bytes()))
}

fn problem() -> Json {
    json!({
        "type": "object",
        "description": "An error, after RFC 9457.",
        "properties": {
            "type": {
                "type": "string",
                "format": "uri",
                "description": "The kind of the problem: urn:zraft:problem:NAME. Older nodes leave it out.",
            },
            "title": { "type": "string" },
            "status": { "type": "integer", "minimum": 400, "maximum": 599 },
            "detail": { "type": "string", "description": "What is wrong, and what to do about it." },
            "applied": {
                "type": "string",
                "enum": ["no", "maybe"],
                "description": "Whether the command may have been applied, or may still be. After maybe, repeat a call \
                                only with the same idempotency key.",
            },
        },
        "required": ["status", "detail"],
    })
}

fn refusal(name: &str, description: &str) -> Json {
    let mut response = json!({
        "description": description,
        "content": { PROBLEM: { "schema": { "$ref": "#/components/schemas/Problem" } } },
    });
    if matches!(name, "TooManyRequests" | "Unavailable") {
        let seconds = json!({ "description": "Seconds to wait.", "schema": { "type": "integer", "minimum": 0 } });
        response["headers"] = json!({ "Retry-After": seconds });
    }
    response
}

fn paths(interface: &Interface, types: &NamedTypes<'_>) -> Json {
    let mut ids = Names::new(&[]);
    let mut paths = Map::new();
    let cluster = json!([{ "$ref": "#/components/parameters/Cluster" }]);
    for (name, function) in interface.callable() {
        let rule = interface.rule(name);
        let mut operation = |prefix: &str, tag: &str| Operation {
            id: ids.take(camel_case(&format!("{prefix}-{name}"))),
            tag: tag.to_owned(),
            function,
            rule,
            types,
        };
        let (kind, segment) = (rule.map(|rule| rule.kind), path_segment(name));
        if kind != Some(FunctionKind::Query) {
            let call = operation("call", "call").call();
            paths.insert(format!("/v1/{{cluster}}/call/{segment}"), json!({ "parameters": cluster, "post": call }));
        }
        if kind != Some(FunctionKind::Command) {
            let get = operation("query", "query").get_query();
            let post = operation("query-by-post", "query").post_query();
            let queries = json!({ "parameters": cluster, "get": get, "post": post });
            paths.insert(format!("/v1/{{cluster}}/query/{segment}"), queries);
        }
    }
    Json::Object(paths)
}

/// One way to call a function.
struct Operation<'a> {
    id: String,
    tag: String,
    function: &'a Function,
    rule: Option<&'a FunctionRule>,
    types: &'a NamedTypes<'a>,
}

impl Operation<'_> {
    fn call(self) -> Json {
        let mut operation = self.with_body();
        operation["parameters"] = json!([
            { "$ref": "#/components/parameters/IdempotencyKey" },
            { "$ref": "#/components/parameters/Timeout" },
        ]);
        operation["responses"]["200"]["headers"] = json!({ "Zraft-Index": {
            "description": "The call's position in the log, which grows with every command.",
            "schema": { "type": "integer", "minimum": 1 },
        } });
        operation
    }

    fn post_query(self) -> Json {
        let mut operation = self.with_body();
        operation["parameters"] = json!([{ "$ref": "#/components/parameters/Timeout" }]);
        operation
    }

    fn get_query(self) -> Json {
        let mut operation = self.common();
        let params = self.function.params.iter().map(|(name, ty)| self.query_parameter(name, ty));
        let timeout = json!({ "$ref": "#/components/parameters/Timeout" });
        operation["parameters"] = params.chain([timeout]).collect();
        operation["responses"]["200"]["content"]["text/event-stream"] = json!({
            "schema": { "type": "string", "description": "With this type in the header Accept, the query is live: an event \
                                                          follows whenever the answer has changed." },
        });
        operation
    }

    fn query_parameter(&self, name: &str, ty: &Type) -> Json {
        let schema = schema::schema(ty.without_option(), self.types);
        let mut parameter = json!({ "name": name, "in": "query", "required": ty.query_default().is_none() });
        parameter["schema"] = match ty.query_style() {
            QueryStyle::Scalar if *ty.without_option() == Type::String => {
                parameter["description"] = STRING_IN_QUERY.into();
                schema
            }
            QueryStyle::Repeated(_) if *ty.without_option() == Type::List(Box::new(Type::String)) => {
                parameter["description"] = STRINGS_IN_QUERY.into();
                schema
            }
            QueryStyle::Scalar | QueryStyle::Repeated(_) => schema,
            QueryStyle::Fields(fields) if fields.iter().all(|(field, _)| self.is_unique_in_query(field)) => {
                parameter["style"] = "deepObject".into();
                parameter["explode"] = true.into();
                schema
            }
            // OpenAPI has `content` for this, but generators drop such a parameter or write it in another form.
            QueryStyle::Fields(_) | QueryStyle::Json => {
                parameter["description"] = "The value, encoded as JSON.".into();
                json!({ "type": "string", "contentMediaType": "application/json", "contentSchema": schema })
            }
        };
        parameter
    }

    /// Whether the name of this field is unique among the parameters and their fields. openapi-python-client sends
    /// fields without the name of their record, regardless of the style.
    fn is_unique_in_query(&self, field: &str) -> bool {
        let uses = self.function.params.iter().map(|(name, ty)| {
            let fields = if let QueryStyle::Fields(fields) = ty.query_style() { fields } else { &[] };
            usize::from(name == field) + fields.iter().filter(|(name, _)| name == field).count()
        });
        uses.sum::<usize>() == 1
    }

    fn with_body(&self) -> Json {
        let (params, required) = (&self.function.params, self.function.required_params());
        let by_position = schema::tuple(params.iter().map(|(_, ty)| ty), required, self.types);
        let schema = json!({ "anyOf": [schema::record(params, self.types), by_position] });
        let mut operation = self.common();
        operation["requestBody"] = json!({
            "description": "The arguments, by their names or in order.",
            "required": required > 0,
            "content": { "application/json": { "schema": schema } },
        });
        operation
    }

    fn common(&self) -> Json {
        let answer = self.function.answer();
        let mut responses: Map<_, _> = PROBLEMS
            .iter()
            .map(|(status, name, _)| {
                ((*status).to_owned(), json!({ "$ref": format!("#/components/responses/{name}") }))
            })
            .collect();
        let result = json!({ "application/json": { "schema": schema::optional(answer.value, self.types) } });
        responses.insert("200".to_owned(), json!({ "description": "What the function returns.", "content": result }));
        if let Some(error) = answer.error {
            let error =
                json!({ "properties": { "error": schema::optional(error, self.types) }, "required": ["error"] });
            let schema = json!({ "allOf": [{ "$ref": "#/components/schemas/Problem" }, error] });
            let description = "The function has returned an error. Nothing was written.";
            let content = json!({ PROBLEM: { "schema": schema } });
            responses.insert("422".to_owned(), json!({ "description": description, "content": content }));
        }
        let mut operation = json!({ "operationId": self.id, "tags": [self.tag], "responses": responses });
        let docs: Vec<_> = self.function.docs.iter().cloned().chain(self.rule.map(rule_as_text)).collect();
        if !docs.is_empty() {
            operation["description"] = comment_lines(&docs.join("\n\n")).join("\n").into();
        }
        if let Some(FunctionRule { callers, .. }) = self.rule {
            operation["x-zraft-callers"] = json!(callers);
            if *callers == Callers::Anybody {
                // The empty requirement makes credentials optional. With an empty list, clients would never send them.
                operation["security"] = json!([{}, { "token": [] }, { "certificate": [] }]);
            }
        }
        operation
    }
}

/// Percent-encodes a name for use in a path, where braces would denote a parameter.
fn path_segment(name: &str) -> String {
    let byte = |byte: u8| match byte {
        b'-' | b'_' | b'.' | b'~' => char::from(byte).to_string(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(byte).collect()
}
