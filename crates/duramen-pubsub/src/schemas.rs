//! The schema `projects/P/schemas/S` is the subject `S@P` of the registry, and its revisions are versions.

use duramen_broker::labels::pubsub;
use duramen_broker::{BrokerError, Session, hashed_id};
use duramen_schema::{
    Change, Deletion, Outcome, Registered, Schema, SchemaType, Shown, Validator, Version,
};
use tonic::Code;

use crate::call::Call;
use crate::error::CallError;
use crate::limits::REVISIONS_MAX;
use crate::names::{self, Project, SCHEMAS};
use crate::page::Page;
use crate::v1::schema::Type;
use crate::v1::{self, SchemaView};

/// Splits a name into its subject and its revision, which may be empty.
fn parse(path: &str) -> Result<(String, &str), CallError> {
    let (path, revision) = path.split_once('@').unwrap_or((path, ""));
    let (project, id) = names::parse(SCHEMAS, path)?;
    Ok((pubsub::subject(project.0, id), revision))
}

/// Clients cache schemas by this id. The registry reuses the numbers of versions, but no schema's id.
pub(crate) fn revision_id(it: &Registered) -> String {
    format!("{:.8}", hashed_id(&format!("{} {}", it.version, it.id.0)))
}

/// The revisions of a schema, oldest first. There is at least one.
pub(crate) struct Revisions(pub(crate) Vec<Registered>);

impl Revisions {
    pub(crate) async fn of(call: &Call, session: &Session, path: &str) -> Result<Self, CallError> {
        let (subject, _) = parse(path)?;
        let reader = call.broker().schemas().reader(session).await?;
        let versions = reader.versions(&subject, Shown::Live).map_err(CallError::from);
        let versions = versions.map_err(|it| {
            if it.0.code() == Code::NotFound { CallError::not_found(path) } else { it }
        })?;
        Ok(Self(
            versions
                .into_iter()
                .map(|it| reader.version(&subject, it, Shown::Live))
                .collect::<Result<_, _>>()?,
        ))
    }

    /// Returns the place of a revision, or of the latest one for an empty id.
    pub(crate) fn position(&self, id: &str) -> Result<usize, CallError> {
        let found = self.0.iter().rposition(|it| id.is_empty() || revision_id(it) == id);
        found.ok_or_else(|| {
            CallError::new(Code::NotFound, format_args!("the schema has no revision {id:?}"))
        })
    }
}

/// Returns the revision that a name selects.
pub(crate) async fn find(call: &Call, path: &str) -> Result<Registered, CallError> {
    let all = Revisions::of(call, &call.session, path).await?;
    Ok(all.0[all.position(parse(path)?.1)?].clone())
}

/// Converts the schema of a request, and checks it.
pub(crate) async fn checked(call: &Call, sent: Option<v1::Schema>) -> Result<Schema, CallError> {
    let sent = sent.unwrap_or_default();
    let kind = match sent.r#type() {
        Type::Avro => SchemaType::Avro,
        Type::ProtocolBuffer => SchemaType::Protobuf,
        Type::Unspecified => {
            return Err(CallError::invalid("schema", "needs the type AVRO or PROTOCOL_BUFFER"));
        }
    };
    let schema = Schema { kind, text: sent.definition, references: Vec::new() };
    schema.check_size()?;
    Ok(call
        .broker()
        .schemas()
        .validate(&call.session, move |budget| Validator::new(&schema, budget).map(|_| schema))
        .await??)
}

fn describe(it: &Registered, is_full: bool) -> v1::Schema {
    let (id, project) = it.subject.split_once('@').unwrap_or_default();
    let kind = match it.schema.kind {
        SchemaType::Avro => Type::Avro,
        SchemaType::Protobuf => Type::ProtocolBuffer,
        SchemaType::Json => Type::Unspecified,
    };
    v1::Schema {
        name: Project(project).path(SCHEMAS, id),
        r#type: kind.into(),
        definition: if is_full { it.schema.text.clone() } else { String::new() },
        revision_id: revision_id(it),
        revision_create_time: None,
    }
}

async fn revise(
    call: &Call,
    path: &str,
    schema: Schema,
    is_first: bool,
) -> Result<v1::Schema, CallError> {
    if !is_first && Revisions::of(call, &call.session, path).await?.0.len() >= REVISIONS_MAX {
        return Err(CallError::new(
            Code::FailedPrecondition,
            format_args!("a schema has at most {REVISIONS_MAX} revisions: delete one"),
        ));
    }
    let (subject, _) = parse(path)?;
    let change = Change::Revise { subject: subject.clone(), schema: schema.clone(), is_first };
    let Outcome::Revised(version, id) =
        call.broker().schemas().change_schemas(&call.session, change).await?
    else {
        return Err(BrokerError::UnexpectedAnswer.into());
    };
    Ok(describe(
        &Registered {
            subject: subject.into(),
            version,
            id,
            schema: schema.into(),
            is_deleted: false,
        },
        true,
    ))
}

pub(crate) async fn create(
    call: Call,
    request: v1::CreateSchemaRequest,
) -> Result<v1::Schema, CallError> {
    names::check_id(&request.schema_id)?;
    let path = Project::parse(&request.parent)?.path(SCHEMAS, &request.schema_id);
    revise(&call, &path, checked(&call, request.schema).await?, true).await
}

pub(crate) async fn commit(
    call: Call,
    request: v1::CommitSchemaRequest,
) -> Result<v1::Schema, CallError> {
    revise(&call, &request.name, checked(&call, request.schema).await?, false).await
}

pub(crate) async fn roll_back(
    call: Call,
    request: v1::RollbackSchemaRequest,
) -> Result<v1::Schema, CallError> {
    if request.revision_id.is_empty() {
        return Err(CallError::invalid("revision_id", "is missing"));
    }
    let earlier = find(&call, &format!("{}@{}", request.name, request.revision_id)).await?;
    revise(&call, &request.name, Schema::clone(&earlier.schema), false).await
}

pub(crate) async fn get(
    call: Call,
    request: v1::GetSchemaRequest,
) -> Result<v1::Schema, CallError> {
    Ok(describe(&find(&call, &request.name).await?, request.view() != SchemaView::Basic))
}

pub(crate) async fn list(
    call: Call,
    request: v1::ListSchemasRequest,
) -> Result<v1::ListSchemasResponse, CallError> {
    let project = Project::parse(&request.parent)?;
    let mut page = Page::new(request.page_size, &request.page_token);
    for it in
        call.broker().schemas().reader(&call.session).await?.all_versions("", Shown::Live, true)
    {
        let is_own = it.subject.split_once('@').is_some_and(|(_, own)| own == project.0);
        page.offer(&it.subject, || {
            is_own.then(|| describe(&it, request.view() == SchemaView::Full))
        });
    }
    let (schemas, next_page_token) = page.finish();
    Ok(v1::ListSchemasResponse { schemas, next_page_token })
}

pub(crate) async fn list_revisions(
    call: Call,
    request: v1::ListSchemaRevisionsRequest,
) -> Result<v1::ListSchemaRevisionsResponse, CallError> {
    let mut page = Page::new(request.page_size, &request.page_token);
    for it in Revisions::of(&call, &call.session, &request.name).await?.0.iter().rev() {
        // The newest revision comes first, and tokens must rise.
        page.offer(&format!("{:08x}", !it.version.0), || {
            Some(describe(it, request.view() == SchemaView::Full))
        });
    }
    let (schemas, next_page_token) = page.finish();
    Ok(v1::ListSchemaRevisionsResponse { schemas, next_page_token })
}

pub(crate) async fn delete(call: Call, request: v1::DeleteSchemaRequest) -> Result<(), CallError> {
    match parse(&request.name)? {
        (subject, "") => remove(&call, &subject, None).await,
        _ => Err(CallError::invalid("name", "has a revision: use DeleteSchemaRevision")),
    }
}

pub(crate) async fn delete_revision(
    call: Call,
    request: v1::DeleteSchemaRevisionRequest,
) -> Result<v1::Schema, CallError> {
    let (subject, revision) = parse(&request.name)?;
    if revision.is_empty() {
        return Err(CallError::invalid("name", "must end with @REVISION"));
    }
    let mut all = Revisions::of(&call, &call.session, &request.name).await?;
    let deleted = all.0.remove(all.position(revision)?);
    let latest = all
        .0
        .last()
        .ok_or_else(|| CallError::invalid("name", "is the only revision: delete the schema"))?;
    remove(&call, &subject, Some(deleted.version)).await?;
    Ok(describe(latest, true))
}

async fn remove(call: &Call, subject: &str, version: Option<Version>) -> Result<(), CallError> {
    for how in [Deletion::Soft, Deletion::Permanent] {
        call.broker()
            .schemas()
            .change_schemas(&call.session, Change::Delete(subject.to_owned(), version, how))
            .await?;
    }
    Ok(())
}
