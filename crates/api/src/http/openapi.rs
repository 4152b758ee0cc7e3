//! Generates `/api/openapi.json` from the message types and route tables, so that the document always matches
//! the actual API.

use std::collections::BTreeMap;

use utoipa::openapi::path::{
    HttpMethod, OperationBuilder, Parameter, ParameterBuilder, ParameterIn, PathItem,
};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::schema::{
    AdditionalProperties, KnownFormat, Object, ObjectBuilder, Schema, SchemaFormat, Type,
};
use utoipa::openapi::{ContentBuilder, PathsBuilder, Ref, RefOr, Required, ResponseBuilder};
use utoipa::{PartialSchema, ToSchema};

use super::extract::{IDEMPOTENCY_KEY, NUMERIC_PARAMS};
use super::problem::{PROBLEM_CONTENT_TYPE, Problem};

pub(super) const SECURITY_SCHEME: &str = "token";

/// Whether an operation reads its non-path parameters from the query string or from the body.
#[expect(non_camel_case_types, reason = "matches the keywords in the route table")]
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ParamSource {
    query,
    body,
}

pub(super) struct ApiDoc {
    pub(super) paths: PathsBuilder,
    pub(super) schemas: BTreeMap<String, RefOr<Schema>>,
}

impl ApiDoc {
    /// Adds an operation with a single JSON response.
    pub(super) fn operation<A: ToSchema, B: ToSchema>(
        &mut self,
        method: &str,
        path: &str,
        id: &str,
        source: ParamSource,
        tag: &str,
        summary: &str,
    ) {
        let response = self.json_response::<B>();
        let fields = non_path_fields::<A>(path);
        self.register_nested::<A>();
        let mut operation = base_operation(path, id, tag, summary, response);
        if source == ParamSource::query {
            operation = operation.parameters(Some(query_params(&fields)));
        } else {
            operation = operation.parameter(idempotency_key_param());
            if !fields.properties.is_empty() {
                operation = operation.request_body(Some(json_body(fields)));
            }
        }
        self.add(method, path, operation);
    }

    /// Adds a `GET` operation that responds with server-sent events.
    pub(super) fn add_get_stream<A: ToSchema, B: ToSchema>(
        &mut self,
        path: &str,
        id: &str,
        tag: &str,
        summary: &str,
    ) {
        let operation = base_operation(path, id, tag, summary, self.event_response::<B>());
        self.add("get", path, operation.parameters(Some(query_params(&non_path_fields::<A>(path)))));
    }

    /// Adds a `POST` operation that responds with server-sent events.
    pub(super) fn add_post_stream<A: ToSchema, B: ToSchema>(
        &mut self,
        path: &str,
        id: &str,
        tag: &str,
        summary: &str,
    ) {
        self.register_nested::<A>();
        let operation = base_operation(path, id, tag, summary, self.event_response::<B>());
        self.add("post", path, operation.request_body(Some(json_body(non_path_fields::<A>(path)))));
    }

    fn event_response<B: ToSchema>(&mut self) -> ResponseBuilder {
        self.register::<B>();
        let text = ContentBuilder::new().schema(Some(ObjectBuilder::new().schema_type(Type::String).build()));
        let description = format!("Server-sent events, each containing a JSON-encoded {}", B::name());
        ResponseBuilder::new().description(description).content("text/event-stream", text.build())
    }

    /// Adds an operation that accepts a file upload.
    pub(super) fn add_upload<B: ToSchema>(&mut self, path: &str, id: &str, tag: &str, summary: &str) {
        let response = self.json_response::<B>();
        let body = RequestBodyBuilder::new().content("application/octet-stream", binary_content()).build();
        let operation = base_operation(path, id, tag, summary, response);
        self.add("put", path, operation.request_body(Some(body)));
    }

    /// Adds an operation that responds with a file.
    pub(super) fn add_download(&mut self, path: &str, id: &str, tag: &str, summary: &str) {
        let response = ResponseBuilder::new()
            .description("The file")
            .content("application/octet-stream", binary_content());
        let operation = base_operation(path, id, tag, summary, response);
        self.add("get", path, operation);
    }

    fn add(&mut self, method: &str, path: &str, operation: OperationBuilder) {
        let method = match method {
            "get" => HttpMethod::Get,
            "put" => HttpMethod::Put,
            "post" => HttpMethod::Post,
            "patch" => HttpMethod::Patch,
            _ => HttpMethod::Delete,
        };
        let paths = std::mem::take(&mut self.paths);
        self.paths = paths.path(format!("/api/v1{path}"), PathItem::new(method, operation));
    }

    /// Registers the schema of `T` and the schemas nested in it.
    pub(super) fn register<T: ToSchema>(&mut self) {
        self.schemas.insert(T::name().into_owned(), T::schema());
        self.register_nested::<T>();
    }

    pub(super) fn register_nested<T: ToSchema>(&mut self) {
        let mut nested_schemas = Vec::new();
        T::schemas(&mut nested_schemas);
        self.schemas.extend(nested_schemas);
    }

    fn json_response<T: ToSchema>(&mut self) -> ResponseBuilder {
        self.register::<T>();
        let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(T::name()))).build();
        ResponseBuilder::new().description("Success").content("application/json", content)
    }
}

fn base_operation(
    path: &str,
    id: &str,
    tag: &str,
    summary: &str,
    success: ResponseBuilder,
) -> OperationBuilder {
    let error = ContentBuilder::new().schema(Some(Ref::from_schema_name(Problem::name()))).build();
    let error = ResponseBuilder::new().description("Error").content(PROBLEM_CONTENT_TYPE, error).build();
    OperationBuilder::new()
        .operation_id(Some(id))
        .tag(tag)
        .summary(Some(summary))
        .parameters(Some(path_params(path).map(|name| {
            let schema = match NUMERIC_PARAMS.contains(&name) {
                true => u64::schema(),
                false => String::schema(),
            };
            let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Path);
            parameter.required(Required::True).schema(Some(schema)).build()
        })))
        .response("default", error)
        .response("200", success.build())
}

fn binary_content() -> utoipa::openapi::Content {
    let binary_schema = ObjectBuilder::new()
        .schema_type(Type::String)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)));
    ContentBuilder::new().schema(Some(binary_schema.build())).build()
}

fn json_body(fields: Object) -> RequestBody {
    let content = ContentBuilder::new().schema(Some(Schema::Object(fields))).build();
    RequestBodyBuilder::new().content("application/json", content).build()
}

/// Returns the parameter names in a path template.
fn path_params(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
}

/// Returns the schema of `T` without the fields that are path parameters.
fn non_path_fields<T: PartialSchema>(path: &str) -> Object {
    let mut object = match T::schema() {
        RefOr::T(Schema::Object(object)) => object,
        RefOr::T(_) | RefOr::Ref(_) => Object::new(),
    };
    for name in path_params(path) {
        object.properties.remove(name);
        object.required.retain(|required| required != name);
    }
    object.additional_properties = Some(Box::new(AdditionalProperties::FreeForm(false)));
    object
}

/// Returns a query parameter for each scalar field.
fn query_params(fields: &Object) -> Vec<Parameter> {
    let scalar_fields = fields.properties.iter().filter_map(|(name, schema)| match schema {
        RefOr::T(Schema::Object(object)) if object.properties.is_empty() => Some((name, object)),
        RefOr::T(_) | RefOr::Ref(_) => None,
    });
    scalar_fields
        .map(|(name, object)| {
            let mut schema = object.clone();
            let description = schema.description.take();
            let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Query);
            parameter.required(Required::False).description(description).schema(Some(schema)).build()
        })
        .collect()
}

fn idempotency_key_param() -> Parameter {
    ParameterBuilder::new()
        .name(IDEMPOTENCY_KEY)
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .description(Some(
            "A request that is repeated with the same key takes effect once and returns the same response",
        ))
        .schema(Some(
            ObjectBuilder::new().schema_type(Type::String).min_length(Some(1)).max_length(Some(128)),
        ))
        .build()
}
