//! Extracts the inputs of an operation from a request: path parameters, query and body. Each extractor also describes
//! itself for the OpenAPI document.

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method};
use flotilla_api::text;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::field_names::KnownNames;
use super::problem::Problem;
use super::schema;

/// The OpenAPI description of an operation's inputs.
#[derive(Default)]
pub struct RequestSchema {
    /// Path and query parameters.
    pub parameters: Vec<Value>,
    /// The request body, if the operation accepts one.
    pub body: Option<Value>,
}

/// An input of an operation.
pub trait RequestInput: Sized + Send + 'static {
    /// Extracts the input. On failure, the operation has not been started.
    fn read(
        parts: &mut Parts,
        body: &Result<Bytes, BytesRejection>,
    ) -> impl Future<Output = Result<Self, Problem>> + Send;

    /// Describes the input for the OpenAPI document. By default, it is neither a parameter nor a body.
    fn describe(_: &mut SchemaGenerator) -> RequestSchema {
        RequestSchema::default()
    }
}

/// Path parameters.
pub struct PathParams<P>(pub P);

/// Query parameters.
pub struct QueryParams<Q>(pub Q);

/// A JSON body.
pub struct JsonBody<B>(pub B);

/// A JSON body, or the default value if the body is empty.
pub struct OptionalJsonBody<B>(pub B);

impl RequestInput for () {
    async fn read(_: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        Ok(())
    }
}

impl<P: DeserializeOwned + JsonSchema + Send + 'static> RequestInput for PathParams<P> {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        match Path::<P>::from_request_parts(parts, &()).await {
            Ok(Path(names)) => Ok(Self(names)),
            Err(rejection) => Err(Problem::new(rejection.status(), rejection.body_text()).refused()),
        }
    }

    fn describe(schemas: &mut SchemaGenerator) -> RequestSchema {
        parameters::<P>("path", schemas)
    }
}

impl<Q: DeserializeOwned + JsonSchema + Send + 'static> RequestInput for QueryParams<Q> {
    async fn read(parts: &mut Parts, _: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        match Query::<Q>::try_from_uri(&parts.uri) {
            Ok(Query(query)) => Ok(Self(query)),
            Err(rejection) => Err(malformed(parts, rejection.body_text())),
        }
    }

    fn describe(schemas: &mut SchemaGenerator) -> RequestSchema {
        parameters::<Q>("query", schemas)
    }
}

impl<B: DeserializeOwned + JsonSchema + Send + 'static> RequestInput for JsonBody<B> {
    async fn read(_: &mut Parts, body: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        parse(body).map(Self)
    }

    fn describe(schemas: &mut SchemaGenerator) -> RequestSchema {
        body::<B>(true, schemas)
    }
}

impl<B: DeserializeOwned + JsonSchema + Default + Send + 'static> RequestInput for OptionalJsonBody<B> {
    async fn read(_: &mut Parts, body: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        match body {
            Ok(bytes) if bytes.is_empty() => Ok(Self(B::default())),
            body => parse(body).map(Self),
        }
    }

    fn describe(schemas: &mut SchemaGenerator) -> RequestSchema {
        body::<B>(false, schemas)
    }
}

impl<A: RequestInput, B: RequestInput> RequestInput for (A, B) {
    async fn read(parts: &mut Parts, body: &Result<Bytes, BytesRejection>) -> Result<Self, Problem> {
        Ok((A::read(parts, body).await?, B::read(parts, body).await?))
    }

    fn describe(schemas: &mut SchemaGenerator) -> RequestSchema {
        let (mut combined, more) = (A::describe(schemas), B::describe(schemas));
        combined.parameters.extend(more.parameters);
        combined.body = combined.body.or(more.body);
        combined
    }
}

/// Returns the query parameters and body fields that an input accepts.
pub fn known_names<I: RequestInput>() -> KnownNames {
    let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    let request = I::describe(&mut settings.for_deserialize().into_generator());
    let mut body = request.body.unwrap_or_default()["content"]["application/json"]["schema"].clone();
    schema::simplify(&mut body);
    KnownNames::new(&request.parameters, &body)
}

/// Rejects a request with a mistyped name. Returns the `Warning` header if it has other unknown names.
pub fn check_names(known: &KnownNames, parts: &Parts, body: &[u8]) -> Result<Option<HeaderValue>, Problem> {
    let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
    let Query(query) = query.map_err(|rejection| malformed(parts, rejection.body_text()))?;
    let checked = known.check(query.iter().map(|(name, _)| name.as_str()), body);
    let warning = checked.map_err(|detail| malformed(parts, detail))?;
    // 299 is the code for a miscellaneous persistent warning (RFC 7234).
    Ok(warning.and_then(|warning| HeaderValue::from_str(&format!("299 - \"{warning}\"")).ok()))
}

/// Converts a body with a byte order mark, such as a file saved on Windows, to plain UTF-8.
pub fn to_utf8(body: Bytes) -> Bytes {
    if text::is_utf16(&body) {
        return text::decode(&body).map_or(body, Bytes::from);
    }
    body.slice_ref(text::strip_byte_order_mark(&body))
}

fn malformed(parts: &Parts, detail: String) -> Problem {
    let problem = Problem::malformed(detail);
    let is_read = parts.method == Method::GET;
    if is_read { problem } else { problem.refused() }
}

/// Parses a JSON body.
fn parse<B: DeserializeOwned>(body: &Result<Bytes, BytesRejection>) -> Result<B, Problem> {
    let bytes = body
        .as_ref()
        .map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()).refused())?;
    // Otherwise serde would accept an array as the fields in order.
    if bytes.trim_ascii_start().first() != Some(&b'{') {
        return Err(Problem::malformed("body: not a JSON object").refused());
    }
    serde_json::from_slice(bytes).map_err(|error| Problem::malformed(format!("body: {error}")).refused())
}

/// Describes each field of a type as a parameter.
fn parameters<P: JsonSchema>(location: &str, schemas: &mut SchemaGenerator) -> RequestSchema {
    let mut described = P::json_schema(schemas).to_value();
    schema::simplify(&mut described);
    let required = described["required"].take();
    let fields = described["properties"]
        .as_object_mut()
        .map(std::mem::take)
        .unwrap_or_default();
    let parameters = fields.into_iter().map(|(name, mut field)| {
        let description = field.as_object_mut().and_then(|field| field.remove("description"));
        let is_required = schema::is_listed(&required, &name);
        json!({ "name": name, "in": location, "required": is_required, "description": description, "schema": field })
    });
    RequestSchema {
        parameters: parameters.collect(),
        body: None,
    }
}

fn body<B: JsonSchema>(required: bool, schemas: &mut SchemaGenerator) -> RequestSchema {
    let schema = schemas.subschema_for::<B>();
    RequestSchema {
        parameters: Vec::new(),
        body: Some(json!({ "required": required, "content": { "application/json": { "schema": schema } } })),
    }
}
