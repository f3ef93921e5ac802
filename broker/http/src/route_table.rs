//! Defines the route table. Each entry has a path, a description and a handler. The OpenAPI schemas are derived from
//! the handler's signature, so the two cannot diverge.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use flotilla_api::http::MayBeStale;
use flotilla_cluster_view::Broker;
use futures_util::future::BoxFuture;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use super::BrokerCell;
use super::field_names::KnownNames;
use super::input::{RequestInput, RequestSchema, check_names, known_names, to_utf8};
use super::local_metadata::{epoch, read_fresh};
use super::problem::Problem;
use super::response::{ApiResponse, ReadResult};

/// Reads the input of an operation and runs it. Its types are erased, so that axum's routing is compiled only once.
type Handler =
    Arc<dyn Fn(BrokerCell, Parts, RequestBody) -> BoxFuture<'static, Result<Response, Problem>> + Send + Sync>;
type RequestBody = Result<Bytes, BytesRejection>;

/// All operations.
#[derive(Default)]
pub struct RouteTable {
    /// Serves the operations.
    pub router: Router<BrokerCell>,
    /// Describes the operations.
    pub operations: Vec<Operation>,
}

/// The documentation of an operation.
#[derive(Clone, Copy)]
pub struct OperationDoc {
    /// The operation id, used as its name in generated clients.
    pub id: &'static str,
    /// A summary of the operation.
    pub summary: &'static str,
    /// The status and meaning of each response.
    pub responses: &'static [(u16, &'static str)],
}

/// Creates an [`OperationDoc`].
pub fn about(id: &'static str, summary: &'static str, responses: &'static [(u16, &'static str)]) -> OperationDoc {
    OperationDoc { id, summary, responses }
}

/// An operation, as described in the OpenAPI document.
pub struct Operation {
    /// `get`, `post`, …
    pub method: Method,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// The documentation.
    pub doc: OperationDoc,
    /// Describes the request.
    pub request_schema: fn(&mut SchemaGenerator) -> RequestSchema,
    /// Describes the response content by media type; `None` if there is no body.
    pub response_schema: fn(&mut SchemaGenerator) -> Option<Value>,
    /// Whether the operation can return a problem document.
    pub may_fail: bool,
}

impl RouteTable {
    /// Registers a read. Its response reflects every acknowledged change, or is marked as stale.
    pub fn read<I, T, F>(
        self,
        path: &'static str,
        about: OperationDoc,
        handler: impl FnOnce(Arc<Broker>, I) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        I: RequestInput,
        T: Serialize + JsonSchema + MayBeStale + Send + 'static,
        F: Future<Output = Result<ReadResult<T>, Problem>> + Send + 'static,
    {
        let fresh = move |broker: Arc<Broker>, input| async move {
            let ReadResult { value, stale } = read_fresh(&broker, handler(broker.clone(), input)).await?;
            let response = ApiResponse::ok(value, epoch(&broker));
            Ok::<_, Problem>(if stale { response.stale() } else { response })
        };
        self.write(Method::GET, path, about, fresh)
    }

    /// Registers a write.
    pub fn write<I, T, F>(
        self,
        method: Method,
        path: &'static str,
        doc: OperationDoc,
        handler: impl FnOnce(Arc<Broker>, I) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        I: RequestInput,
        T: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<ApiResponse<T>, Problem>> + Send + 'static,
    {
        let serve: Handler = Arc::new(move |broker_cell, mut parts, body| {
            let handler = handler.clone();
            Box::pin(async move {
                let input = I::read(&mut parts, &body).await?;
                let broker = broker_cell.get().ok_or_else(Problem::starting)?;
                Ok(handler(broker.clone(), input).await.into_response())
            })
        });
        let served = route(&method, known_names::<I>(), serve);
        let operation = Operation {
            method,
            path,
            doc,
            request_schema: I::describe,
            response_schema: |schemas| {
                let schema = schemas.subschema_for::<T>().to_value();
                (schema["type"] != "null").then(|| json!({ "application/json": { "schema": schema } }))
            },
            may_fail: true,
        };
        self.add(operation, served)
    }

    /// Registers a `GET` operation that does not use the API's JSON types.
    pub fn raw(
        self,
        path: &'static str,
        doc: OperationDoc,
        content: fn(&mut SchemaGenerator) -> Option<Value>,
        may_fail: bool,
        served: MethodRouter<BrokerCell>,
    ) -> Self {
        let operation = Operation {
            method: Method::GET,
            path,
            doc,
            request_schema: <()>::describe,
            response_schema: content,
            may_fail,
        };
        self.add(operation, served)
    }

    fn add(mut self, operation: Operation, served: MethodRouter<BrokerCell>) -> Self {
        self.router = self.router.route(operation.path, served);
        self.operations.push(operation);
        self
    }
}

/// Routes requests to `handler` once the names of their fields are checked against `known`.
fn route(method: &Method, known: KnownNames, handler: Handler) -> MethodRouter<BrokerCell> {
    let known = Arc::new(known);
    let serve = move |State(broker_cell): State<BrokerCell>, parts: Parts, body: RequestBody| async move {
        let body = body.map(to_utf8);
        let warning = check_names(&known, &parts, body.as_deref().unwrap_or_default())?;
        let mut response = handler(broker_cell, parts, body).await?;
        if let Some(warning) = warning {
            response.headers_mut().insert(header::WARNING, warning);
        }
        Ok::<_, Problem>(response)
    };
    let filter = MethodFilter::try_from(method.clone()).expect("a method that is routed");
    on(filter, serve)
}
